//! Operations on many keys that do not read their values.

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::request_op::Request as Op;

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

    /// Deletes the keys from the first to the last of each range, both included. Not atomic.
    pub(crate) async fn delete_ranges(&self, ranges: &[[&[u8]; 2]]) -> Result<(), StoreFailure> {
        for batch in ranges.chunks(limits::STORE_RANGES_PER_TXN) {
            let txn = pb::TxnRequest {
                success: batch.iter().map(deletion).collect(),
                ..Default::default()
            };
            self.inner.endpoints.txn(&txn).await?;
        }
        Ok(())
    }
}

fn deletion([first, last]: &[&[u8]; 2]) -> pb::RequestOp {
    let request = pb::DeleteRangeRequest {
        key: Bytes::copy_from_slice(first),
        range_end: successor(last),
        prev_kv: false,
    };
    pb::RequestOp {
        request: Some(Op::RequestDeleteRange(request)),
    }
}

fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
