//! Operations on many keys that do not read their values.

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;

use super::{Storage, StoreFailure, prefix_end};
use crate::limits;

impl Storage {
    /// The keys from `start` to the end of `prefix`, with the revisions that created them. Not a
    /// snapshot.
    pub(crate) async fn keys(
        &self,
        prefix: &str,
        start: &str,
    ) -> Result<Vec<(Bytes, i64)>, StoreFailure> {
        let mut request = pb::RangeRequest {
            key: start.to_owned().into(),
            range_end: prefix_end(prefix.as_bytes()),
            limit: limits::STORE_KEYS_PAGE,
            keys_only: true,
            ..Default::default()
        };

        let mut keys = Vec::new();
        loop {
            let page = self.inner.endpoints.range(&request).await?;
            keys.extend(page.kvs.into_iter().map(|kv| (kv.key, kv.create_revision)));
            match keys.last() {
                Some((last, _)) if page.more => request.key = successor(last),
                _ => return Ok(keys),
            }
        }
    }

    /// Deletes the keys from `first` to `last`, both included.
    pub(crate) async fn delete_through(
        &self,
        first: &str,
        last: &[u8],
    ) -> Result<(), StoreFailure> {
        let request = pb::DeleteRangeRequest {
            key: first.to_owned().into(),
            range_end: successor(last),
            prev_kv: false,
        };
        let deleted = self.inner.endpoints.call(|mut e| {
            let request = request.clone();
            Box::pin(async move { e.kv.delete_range(request).await })
        });
        deleted.await.map(drop)
    }
}

fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
