//! The cluster's [identity](ClusterIdentity): kept in the store, recorded in the data directory,
//! and checked against the one that a node sends.
//!
//! The UID is that of the namespace `kube-system`, as for other tools, so clusters and backups of
//! every release have one. The record names the store's own cluster ID, which our restores change.
//! A server that finds another ID there, no record, or an older one than it has seen, starts an
//! epoch. Epochs are Unix milliseconds, so that the second restore of a backup gets a later one than
//! the first.

mod seen;

use std::path::PathBuf;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use kontiki_api::etcdserverpb as pb;
use kontiki_data_dir::identity::{ClusterIdentity, HEADER};
use kontiki_schema::status::ApiError;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

pub use self::seen::SEEN_FILE;
use self::seen::{Position, Seen};
use super::api::{Api, ObjectKey};
use crate::clock;
use crate::limits::{IDENTITY_CHECK_INTERVAL, IDENTITY_RETRY_INTERVAL};
use crate::object::AnyObject;
use crate::storage::{StoreFailure, Written};

/// A recovery deletes it, which starts an epoch and needs no space in the store.
pub const KEY: &str = "/kontiki/identity";

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    uid: String,
    epoch: u64,
    store_id: u64,
}

impl Record {
    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("records serialize to JSON")
    }
}

/// This server's copy. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identity(Arc<RwLock<Option<ClusterIdentity>>>);

impl Identity {
    /// # Errors
    /// 503, so that the node tries another server, if it belongs to another cluster or to a later
    /// epoch.
    pub(crate) fn check(&self, request: &HeaderMap) -> Result<(), ApiError> {
        let Some(node) = request.get(HEADER) else {
            return Ok(());
        };
        let node = node.to_str().ok().and_then(|text| text.parse().ok());
        let node = node.ok_or_else(|| ApiError::bad_request(format!("invalid header {HEADER}")))?;

        match &*self.0.read() {
            Some(own) => own
                .admits(&node)
                .map_err(|mismatch| ApiError::unavailable(mismatch.to_string(), 1)),
            None => Err(ApiError::unavailable(
                "this server does not know the identity of its cluster yet",
                1,
            )),
        }
    }

    pub(crate) fn announce(&self, response: &mut HeaderMap) {
        if let Some(own) = &*self.0.read() {
            response.insert(
                HEADER,
                HeaderValue::try_from(own.to_string()).expect("an identity is plain ASCII"),
            );
        }
    }

    /// Makes a first attempt, so that a server that restarts refuses no node. Returns the task that
    /// goes on.
    pub(crate) async fn load(
        &self,
        api: Api,
        data_dir: PathBuf,
        shutdown: CancellationToken,
    ) -> impl Future<Output = ()> + use<> {
        let mut follower = Follower {
            identity: self.clone(),
            api,
            seen: Seen::read(&data_dir),
            data_dir,
            recorded: None,
        };
        let mut is_settled = follower.follow().await;

        let following = async move {
            let mut restores = follower.api.storage().restores().subscribe();
            loop {
                let pause = if is_settled {
                    IDENTITY_CHECK_INTERVAL
                } else {
                    IDENTITY_RETRY_INTERVAL
                };
                // Either is a reason to look again.
                let _ = tokio::time::timeout(pause, restores.changed()).await;
                is_settled = follower.follow().await;
            }
        };
        async move {
            shutdown.run_until_cancelled(following).await;
        }
    }
}

struct Follower {
    identity: Identity,
    api: Api,
    data_dir: PathBuf,
    /// What this process has written to the data directory.
    recorded: Option<ClusterIdentity>,
    seen: Seen,
}

impl Follower {
    /// Returns whether the store has the record.
    async fn follow(&mut self) -> bool {
        let found = match self.find().await {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(%error, "cannot read the identity of the cluster, retrying");
                return false;
            }
        };
        self.identity.0.write().clone_from(&found);

        // Epoch 0 means that the record could not be stored.
        let Some(found) = found.filter(|found| found.epoch != 0) else {
            return false;
        };
        if self.recorded.as_ref() != Some(&found) {
            match found.write(&self.data_dir) {
                Ok(()) => self.recorded = Some(found),
                Err(error) => tracing::warn!(%error, "cannot record the identity of the cluster"),
            }
        }
        true
    }

    /// `None` in a new cluster, until it has its namespaces.
    async fn find(&mut self) -> Result<Option<ClusterIdentity>, ApiError> {
        let request = pb::RangeRequest {
            key: KEY.into(),
            ..Default::default()
        };
        let response = self.api.storage().kv().range(request).await;
        let response = response.map_err(StoreFailure::from)?.into_inner();
        let header = response.header.unwrap_or_default();
        let store_id = header.cluster_id;
        let stored = response.kvs.first();
        let record = stored.and_then(|stored| serde_json::from_slice::<Record>(&stored.value).ok());

        let revision = stored.map_or(0, |stored| stored.mod_revision);
        let position = |record: &Record| Position {
            store_id,
            epoch: record.epoch,
            revision,
        };

        let (uid, earlier_epoch) = match record {
            Some(record)
                if record.store_id == store_id && !self.seen.is_past(position(&record)) =>
            {
                let is_due = self.seen.note(position(&record)).await;
                // An idle store has nothing new to lose, and leaves its disks alone.
                if is_due && header.revision > revision {
                    // If this fails, another server was faster, or the next check tries again.
                    let storage = self.api.storage();
                    let _ = storage
                        .update(KEY, record.to_json(), revision, &[], 0)
                        .await;
                }
                return Ok(identity(&record.uid, record.epoch));
            }
            Some(record) => (record.uid, record.epoch),
            None => match self.namespace_uid().await? {
                Some(uid) => (uid, 0),
                None => return Ok(None),
            },
        };

        // The clock may be behind that of the server that started the last epoch.
        let on_disk = ClusterIdentity::read(&self.data_dir)
            .ok()
            .flatten()
            .map_or(0, |known| known.epoch);
        let epoch = clock::unix_ms().max(earlier_epoch.max(on_disk).saturating_add(1));

        let record = Record {
            uid: uid.clone(),
            epoch,
            store_id,
        };
        let storage = self.api.storage();
        match storage
            .update(KEY, record.to_json(), revision, &[], 0)
            .await
        {
            Ok(Written::Done(_)) => Ok(identity(&uid, epoch)),
            // Another server was faster, or the store is full.
            Ok(_) | Err(_) => Ok(identity(&uid, 0)),
        }
    }

    async fn namespace_uid(&self) -> Result<Option<String>, ApiError> {
        let key = ObjectKey::core("namespaces", None, "kube-system");
        match self.api.get(key).await {
            Ok(namespace) => Ok(AnyObject(&namespace).uid().as_str().map(str::to_owned)),
            Err(error) if error.code == 404 => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Whoever can write to the store can put any text there.
fn identity(uid: &str, epoch: u64) -> Option<ClusterIdentity> {
    format!("{uid}/{epoch}").parse().ok()
}
