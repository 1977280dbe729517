//! Keeps the log entries that followers still need, as far as the log's bounds allow.
//!
//! By itself, openraft would purge the entries that follow a snapshot in flight. The follower would
//! need the next snapshot as soon as it had installed one, and on a slow link it would never catch
//! up. And openraft purges nothing at all while a replication stream needs one of the entries, so a
//! slow follower would hold the whole log. A purge therefore ends where a stream is, or cuts it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use super::types::LogId;
use crate::ids::MemberId;

/// Clones share it.
#[derive(Clone, Default)]
pub(super) struct Retention(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    holds: Vec<Arc<Hold>>,
    /// The followers that have got a snapshot, and have not caught up since.
    restored: BTreeSet<MemberId>,
}

struct Hold {
    follower: MemberId,
    transfer: Transfer,
    /// The first entry that the follower needs.
    next: AtomicU64,
    cut: CancellationToken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transfer {
    Entries,
    Snapshot,
}

/// The last entry that is no longer kept for a follower, if the log is that long.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Excess {
    pub(crate) lagging: Option<u64>,
    /// For one that gets a snapshot, or catches up after it.
    pub(crate) restored: Option<u64>,
}

/// Retains entries for one follower until it is dropped.
pub(super) struct Retained {
    retention: Retention,
    hold: Arc<Hold>,
}

impl Retention {
    /// Retains nothing until [`Retained::keep_after`].
    pub(super) fn hold(&self, follower: MemberId, transfer: Transfer) -> Retained {
        let hold = Arc::new(Hold {
            follower,
            transfer,
            next: AtomicU64::new(u64::MAX),
            cut: CancellationToken::new(),
        });

        let mut state = self.0.lock();
        state.holds.push(hold.clone());
        if transfer == Transfer::Snapshot {
            state.restored.insert(follower);
        }
        Retained {
            retention: self.clone(),
            hold,
        }
    }

    /// The last entry up to `wanted` that may be purged. Cuts the streams that need an entry in
    /// `excess`, so that the log stays bounded.
    pub(super) fn purgeable(&self, wanted: u64, excess: Excess) -> Option<u64> {
        let State { holds, restored } = &mut *self.0.lock();
        let mut end = wanted + 1;

        for hold in holds.iter() {
            let next = hold.next.load(Ordering::Relaxed);
            let excess = if restored.contains(&hold.follower) {
                excess.restored
            } else {
                excess.lagging
            };

            if next > wanted {
                if hold.transfer == Transfer::Entries && next != u64::MAX {
                    restored.remove(&hold.follower);
                }
            } else if Some(next) > excess || planted!(LaggardHoldsLog) {
                end = end.min(next);
            } else if hold.transfer == Transfer::Entries {
                tracing::warn!(member = %hold.follower, "a follower is further behind than the log is kept: it gets a snapshot");
                hold.cut.cancel();
            }
        }
        end.checked_sub(1)
    }
}

impl Retained {
    /// The follower has the log up to `last`, or will have once the snapshot is installed.
    pub(super) fn keep_after(&self, last: Option<LogId>) {
        let next = last.map_or(0, |last| last.index + 1);
        self.hold.next.store(next, Ordering::Relaxed);
    }

    /// Returns once the entries are no longer kept.
    pub(super) fn cut(&self) -> WaitForCancellationFuture<'_> {
        self.hold.cut.cancelled()
    }
}

impl Drop for Retained {
    fn drop(&mut self) {
        let holds = &mut self.retention.0.lock().holds;
        holds.retain(|hold| !Arc::ptr_eq(hold, &self.hold));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::consensus::types::LeaderId;

    fn hold(retention: &Retention, follower: u64, transfer: Transfer, after: u64) -> Retained {
        let leader = LeaderId {
            term: 1,
            node_id: MemberId(9),
        };
        let retained = retention.hold(MemberId(follower), transfer);
        retained.keep_after(Some(LogId::new(leader, after)));
        retained
    }

    fn excess(lagging: u64, restored: u64) -> Excess {
        Excess {
            lagging: Some(lagging),
            restored: Some(restored),
        }
    }

    fn is_cut(retained: &Retained) -> bool {
        retained.cut().now_or_never().is_some()
    }

    #[test]
    fn the_follower_that_is_furthest_behind_limits_a_purge() {
        let retention = Retention::default();
        let snapshot = hold(&retention, 1, Transfer::Snapshot, 5);
        let stream = hold(&retention, 2, Transfer::Entries, 8);
        assert_eq!(retention.purgeable(3, Excess::default()), Some(3));

        for (ended, purgeable) in [(snapshot, 5), (stream, 8)] {
            assert_eq!(retention.purgeable(10, Excess::default()), Some(purgeable));
            drop(ended);
        }
        assert_eq!(retention.purgeable(10, Excess::default()), Some(10));
    }

    #[test]
    fn a_stream_beyond_the_bound_is_cut() {
        let retention = Retention::default();
        let stream = hold(&retention, 1, Transfer::Entries, 5);

        assert_eq!(retention.purgeable(10, excess(5, 0)), Some(5));
        assert!(!is_cut(&stream));
        assert_eq!(retention.purgeable(10, excess(6, 0)), Some(10));
        assert!(is_cut(&stream));
    }

    #[test]
    fn a_follower_has_the_wider_bound_from_a_snapshot_until_it_has_caught_up() {
        let retention = Retention::default();
        let snapshot = hold(&retention, 1, Transfer::Snapshot, 5);
        assert_eq!(retention.purgeable(10, excess(9, 5)), Some(5));
        assert_eq!(retention.purgeable(10, excess(9, 6)), Some(10));
        drop(snapshot);

        let stream = hold(&retention, 1, Transfer::Entries, 7);
        assert_eq!(retention.purgeable(10, excess(9, 5)), Some(7));
        assert_eq!(retention.purgeable(7, excess(6, 5)), Some(7));
        assert!(!is_cut(&stream));
        assert_eq!(retention.purgeable(10, excess(9, 5)), Some(10));
    }
}
