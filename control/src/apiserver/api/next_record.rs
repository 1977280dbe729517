//! Wakes the requests that wait for the [history](crate::history)'s next record.
//!
//! They hold no seat, so they share one watch on the store. It is closed while nobody asks.

use std::convert::Infallible;
use std::sync::Arc;

use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::journal::Journal;
use crate::history::record::PREFIX;
use crate::limits;
use crate::storage::StoreFailure;

#[derive(Debug, Default)]
pub(super) struct NewestRecord {
    /// No record is newer than this revision, as far as the watch has told.
    revision: watch::Sender<i64>,
    is_awaited: Notify,
}

impl Journal {
    /// Returns when there may be a record after `revision`.
    pub(crate) async fn next_record(&self, revision: i64) {
        let newest = &self.newest_record;
        let mut told = newest.revision.subscribe();
        newest.is_awaited.notify_one();
        // `self` keeps the sender.
        let _ = told.wait_for(|newest| *newest > revision).await;
    }

    pub(crate) async fn follow_history(self: Arc<Self>, shutdown: CancellationToken) {
        let newest = &self.newest_record;
        let following = async || loop {
            let Err(failure) = self.watch_records().await;
            tracing::debug!(%failure, "the watch on the history ended");
            sleep(limits::RECORDS_WATCH_RETRY).await;
        };
        let idle = async || loop {
            newest.revision.closed().await;
            // Keep the watch open between one long poll and the next.
            sleep(limits::RECORDS_WAIT_MAX).await;
            if newest.revision.is_closed() {
                break;
            }
        };

        let work = async {
            loop {
                newest.is_awaited.notified().await;
                tokio::select! {
                    () = following() => {}
                    () = idle() => newest.revision.send_modify(|revision| *revision = 0),
                }
            }
        };
        shutdown.run_until_cancelled(work).await;
    }

    async fn watch_records(&self) -> Result<Infallible, StoreFailure> {
        let mut watch = self.storage.changes(PREFIX, 0).await?;
        loop {
            let batch = watch.next().await.map_err(|ended| {
                self.storage.leave_endpoint_of(&watch);
                StoreFailure::Unavailable(ended.to_string())
            })?;
            // Any revision before the watch may have had a record.
            if !batch.is_progress {
                self.newest_record
                    .revision
                    .send_replace(watch.position.revision);
            }
        }
    }
}
