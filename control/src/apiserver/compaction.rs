//! Compacts the store's old revisions.
//!
//! Every server samples revisions, and only the leader compacts. Samples that began with a term
//! would never grow old enough in a cluster that elects every few minutes, and its store would grow
//! until the quota stops all writes.

use std::collections::VecDeque;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::limits::COMPACTION_INTERVAL;
use crate::storage::Storage;

/// Samples per [`COMPACTION_INTERVAL`].
const SAMPLES: u32 = 5;

pub(crate) async fn run(
    storage: Storage,
    leadership: watch::Receiver<bool>,
    shutdown: CancellationToken,
) {
    let mut schedule = Schedule::default();
    let work = async {
        loop {
            let leads = *leadership.borrow();
            if let Ok(newest) = storage.revision().await
                && let Some(revision) = schedule.tick(newest, leads)
                && let Err(failure) = storage.compact(revision).await
            {
                tracing::debug!(%failure, "cannot compact the store");
            }
            tokio::time::sleep(COMPACTION_INTERVAL / SAMPLES).await;
        }
    };
    shutdown.run_until_cancelled(work).await;
}

#[derive(Default)]
struct Schedule {
    /// Oldest first.
    samples: VecDeque<i64>,
    /// Ticks until this server may compact again.
    pause: u32,
}

impl Schedule {
    /// The revision to compact at, which is at least [`COMPACTION_INTERVAL`] old.
    fn tick(&mut self, newest: i64, leads: bool) -> Option<i64> {
        self.samples.push_back(newest);
        self.pause = self.pause.saturating_sub(1);
        if self.samples.len() <= SAMPLES as usize {
            return None;
        }

        let old = self.samples.pop_front();
        if !leads || self.pause > 0 {
            return None;
        }
        self.pause = SAMPLES;
        old
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ticks that compact, with their revisions. The revision of a tick is its number.
    fn compactions(leads: impl Fn(i64) -> bool) -> Vec<(i64, i64)> {
        let mut schedule = Schedule::default();
        (0..20)
            .filter_map(|tick| Some((tick, schedule.tick(tick, leads(tick))?)))
            .collect()
    }

    #[test]
    fn a_leader_compacts_once_per_interval_and_keeps_an_interval() {
        assert_eq!(compactions(|_| true), [(5, 0), (10, 5), (15, 10)]);
        assert_eq!(compactions(|_| false), []);
    }

    #[test]
    fn terms_shorter_than_the_interval_still_compact() {
        assert_eq!(
            compactions(|tick| tick % 3 == 0),
            [(6, 1), (12, 7), (18, 13)]
        );
    }
}
