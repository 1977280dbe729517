//! Shutdown: transfers leadership, stops Raft and the background tasks, and flushes the state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::shared::Shared;
use crate::consensus::Storage;
use crate::io::offload::blocking;

impl Shared {
    pub(super) async fn shutdown(self: &Arc<Self>) {
        if self.stopping.swap(true, Ordering::SeqCst) {
            return self.tasks.wait().await;
        }
        self.hand_over().await;
        self.end_serving();
        // Stop the tasks first, because they use Raft.
        self.stop.cancel();
        if self.raft.shutdown().await.is_err() {
            tracing::warn!("raft did not stop cleanly");
        }
        self.tasks.close();
        self.tasks.wait().await;
        let storage = self.storage.clone();
        match blocking(move || Storage::flush(&storage)).await {
            Ok(applied) => tracing::info!(applied = %applied.index, "flushed the state"),
            // Nothing is lost: the log has all entries.
            Err(error) => {
                tracing::warn!(%error, "cannot flush the state; the next start replays more of the log")
            }
        }
    }
}
