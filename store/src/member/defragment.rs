//! Defragmentation: reclaims the disk space that compaction has freed.
//!
//! Removed records may be scattered over all tables, so this can rewrite the whole state. Without a
//! request, it therefore waits for garbage in proportion to the state. RocksDB cannot tell when
//! that is: a tombstone does not say how much it covers.

use std::sync::Arc;

use tokio::sync::Notify;

use super::replica::Replica;
use crate::io::offload::blocking;
use crate::io::time::timeout;
use crate::limits::{DEFRAGMENT_WAIT, GARBAGE_BYTES_MIN, GARBAGE_PERCENT};

pub(super) struct Defragmenter {
    replica: Arc<Replica>,
    requested: Notify,
}

impl Defragmenter {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            requested: Notify::new(),
        }
    }

    /// Waits for the running compaction, then reclaims space in the background.
    pub(super) async fn defragment(&self) {
        let floor = self.replica.reader.compact_revision();
        let compacted = self.replica.reader.compacted_physically(floor);
        if timeout(DEFRAGMENT_WAIT, compacted).await.is_err() {
            tracing::info!(compact_revision = %floor, "not waiting for the running compaction any longer");
        }

        self.requested.notify_one();
    }

    pub(super) async fn run(&self) {
        let reader = &self.replica.reader;
        // The first time comes early, because the garbage from before the start is unknown.
        let mut due_at_bytes = GARBAGE_BYTES_MIN;
        loop {
            tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                () = self.requested.notified() => {}
                () = reader.await_removed(due_at_bytes) => {}
            }

            let tolerated = reader.size().total / 100 * GARBAGE_PERCENT;
            due_at_bytes = reader.removed_bytes() + tolerated.max(GARBAGE_BYTES_MIN);

            let storage = self.replica.storage.clone();
            let stop = self.replica.stop.clone();
            match blocking(move || storage.reclaim(&|| stop.is_cancelled())).await {
                Ok(()) => tracing::info!("finished defragmenting"),
                Err(error) => tracing::warn!(%error, "defragmentation failed"),
            }
        }
    }
}
