//! Defragmentation: reclaims the disk space that compaction has freed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Member;
use super::shared::Shared;
use crate::io::offload::blocking;
use crate::io::time::timeout;
use crate::limits::DEFRAGMENT_WAIT;

impl Shared {
    /// Waits for the running compaction, then reclaims space in the background.
    async fn defragment(self: &Arc<Self>) {
        let floor = self.reader.compact_revision();
        let compacted = self.reader.compacted_physically(floor);
        if timeout(DEFRAGMENT_WAIT, compacted).await.is_err() {
            tracing::info!(compact_revision = %floor, "not waiting for the running compaction any longer");
        }
        if self.defragmenting.swap(true, Ordering::AcqRel) {
            return;
        }
        let shared = self.clone();
        self.tasks.spawn(async move {
            let (storage, stop) = (shared.storage.clone(), shared.stop.clone());
            let reclaimed = blocking(move || storage.reclaim(&|| stop.is_cancelled()));
            match reclaimed.await {
                Ok(()) => tracing::info!("finished defragmenting"),
                Err(error) => tracing::warn!(%error, "defragmentation failed"),
            }
            shared.defragmenting.store(false, Ordering::Release);
        });
    }
}

impl Member {
    /// Reclaims space without blocking other requests.
    pub async fn defragment(&self) {
        self.shared.defragment().await;
    }
}
