//! Shutdown: transfers leadership, stops Raft and the background tasks, and flushes the state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::replica::Replica;
use super::serving::Serving;
use super::transfer::hand_over;
use crate::consensus::Storage;
use crate::io::offload::blocking;

pub(super) async fn shutdown(replica: &Arc<Replica>, serving: &Serving) {
    // A second caller only waits for the first.
    if replica.stopping.swap(true, Ordering::SeqCst) {
        return replica.tasks.wait().await;
    }

    hand_over(replica).await;
    serving.end();

    // Stop the tasks first, because they use Raft.
    replica.stop.cancel();
    if replica.raft.shutdown().await.is_err() {
        tracing::warn!("raft did not stop cleanly");
    }
    replica.tasks.close();
    replica.tasks.wait().await;

    let storage = replica.storage.clone();
    match blocking(move || Storage::flush(&storage)).await {
        Ok(applied) => tracing::info!(applied = %applied.index, "flushed the state"),
        // Nothing is lost: the log has all entries.
        Err(error) => {
            tracing::warn!(%error, "cannot flush the state; the next start replays more of the log")
        }
    }
}
