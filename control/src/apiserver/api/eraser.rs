//! Deletes records of the [history](crate::history): those beyond its age and size, those of an
//! object that is to be forgotten, and all of them if it is turned off.

use std::sync::Arc;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::journal::Journal;
use super::past::Listed;
use crate::history::erasure::{self, Erasure};
use crate::history::record::{GAP_LIST_IS_COMPLETE, Pool};
use crate::limits;
use crate::storage::{StoreFailure, prefix_end};

impl Journal {
    /// Every server trims, since only that server knows how much it has added.
    pub(crate) async fn trim_history(self: Arc<Self>, shutdown: CancellationToken) {
        let work = async {
            if self.keeps_history() {
                tokio::join!(self.keep_within_limits(), self.keep_gap_list_complete());
            } else {
                self.keep_empty().await;
            }
        };
        shutdown.run_until_cancelled(work).await;
    }

    pub(crate) async fn forget(&self, records: &[Listed]) -> Result<(), StoreFailure> {
        let keys: Vec<_> = records
            .iter()
            .map(|listed| (listed.key.clone(), listed.version))
            .collect();
        self.erase(erasure::exactly(&keys)).await
    }

    async fn keep_within_limits(&self) {
        let recorder = &self.recorder;
        // It waits first: a machine that has just started may not know the time yet.
        let mut deadline = Box::pin(sleep(limits::RECORDS_TRIM_INTERVAL));
        loop {
            let is_time = tokio::select! {
                () = &mut deadline => true,
                () = recorder.has_grown.notified() => false,
            };
            if is_time {
                deadline.set(sleep(limits::RECORDS_TRIM_INTERVAL));
            }

            for pool in Pool::ALL {
                if !is_time && !recorder.is_due(pool) {
                    continue;
                }
                recorder.count_anew(pool);
                if let Err(failure) = self.trim(pool).await {
                    tracing::debug!(%failure, "cannot trim the history");
                }
            }
        }
    }

    async fn trim(&self, pool: Pool) -> Result<(), StoreFailure> {
        let recorder = &self.recorder;
        let keys = self.storage.keys(pool.prefix(), pool.prefix()).await?;
        let erasure = erasure::trim(&keys, recorder.oldest_kept_us(), recorder.budget);
        self.erase(erasure).await
    }

    async fn erase(&self, Erasure { ranges, gaps }: Erasure<'_>) -> Result<(), StoreFailure> {
        if !gaps.is_empty() {
            match self.add_gaps(&gaps).await {
                // A full store needs the room all the more.
                Err(StoreFailure::NoSpace) => {
                    let completeness = [GAP_LIST_IS_COMPLETE.as_bytes(); 2];
                    self.storage.delete_ranges(&[completeness]).await?;
                    self.recorder.has_opened_gap.notify_one();
                }
                added => added?,
            }
        }
        self.storage.delete_ranges(&ranges).await
    }

    /// Repeats, because other servers record until they have restarted too.
    async fn keep_empty(&self) {
        let pools = Pool::ALL.map(|pool| pool.prefix().as_bytes());
        let ends = pools.map(prefix_end);
        // If the history is turned on again, this time is a gap.
        let mut ranges = vec![[GAP_LIST_IS_COMPLETE.as_bytes(); 2]];
        for (first, end) in pools.into_iter().zip(&ends) {
            ranges.push([first, &end[..]]);
        }

        loop {
            let pause = match self.storage.delete_ranges(&ranges).await {
                Ok(()) => limits::RECORDS_TRIM_INTERVAL,
                Err(_) => limits::RECORDS_WRITE_RETRY,
            };
            sleep(pause).await;
        }
    }
}
