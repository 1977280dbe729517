//! Defragmentation: reclaims the disk space that compaction has freed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::replica::Replica;
use crate::io::offload::blocking;
use crate::io::time::timeout;
use crate::limits::DEFRAGMENT_WAIT;

pub(super) struct Defragmenter {
    replica: Arc<Replica>,
    is_running: Arc<AtomicBool>,
}

impl Defragmenter {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            is_running: Arc::default(),
        }
    }

    /// Waits for the running compaction, then reclaims space in the background.
    pub(super) async fn defragment(&self) {
        let floor = self.replica.reader.compact_revision();
        let compacted = self.replica.reader.compacted_physically(floor);
        if timeout(DEFRAGMENT_WAIT, compacted).await.is_err() {
            tracing::info!(compact_revision = %floor, "not waiting for the running compaction any longer");
        }

        if self.is_running.swap(true, Ordering::AcqRel) {
            return;
        }

        let storage = self.replica.storage.clone();
        let stop = self.replica.stop.clone();
        let is_running = self.is_running.clone();
        self.replica.tasks.spawn(async move {
            let reclaimed = blocking(move || storage.reclaim(&|| stop.is_cancelled()));
            match reclaimed.await {
                Ok(()) => tracing::info!("finished defragmenting"),
                Err(error) => tracing::warn!(%error, "defragmentation failed"),
            }
            is_running.store(false, Ordering::Release);
        });
    }
}
