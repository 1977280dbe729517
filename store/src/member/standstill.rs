//! Notices a leader that has entries, and commits none of them.
//!
//! Its heartbeats pass and it serves reads, so nothing else would tell an operator. The leader
//! watches its own commit index, and followers learn of the result from its answers to probes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::replica::Replica;
use crate::io::time::Instant;
use crate::limits::STANDSTILL_MIN;

pub(super) struct Standstill {
    replica: Arc<Replica>,
    wait: Mutex<Option<Wait>>,
}

/// A leader's wait for the commit of the entry after `committed`.
#[derive(Clone, Copy)]
struct Wait {
    committed: Option<u64>,
    since: Instant,
    is_logged: bool,
}

impl Standstill {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            wait: Mutex::default(),
        }
    }

    /// Called once per round of probes.
    pub(super) fn observe(&self) {
        let committed = self.replica.raft.committed();
        let leader = self.replica.raft.leader_state();
        let last = leader.map(|leader| leader.last_index);

        let mut wait = self.wait.lock();
        let ended = wait.take_if(|wait| wait.committed != committed || last <= committed);
        if ended.is_some_and(|ended| ended.is_logged) && last.is_some() {
            tracing::info!("this leader commits entries again");
        }
        if last <= committed {
            return;
        }

        let wait = wait.get_or_insert_with(|| Wait {
            committed,
            since: Instant::now(),
            is_logged: false,
        });
        if !wait.is_logged && wait.since.elapsed() >= STANDSTILL_MIN {
            wait.is_logged = true;
            tracing::warn!(
                committed,
                last,
                "this leader commits nothing: its entries do not reach the disks of a quorum; check the members' links and disks"
            );
        }
    }

    /// For how long this member has led without a commit, once that is worth a report.
    pub(super) fn own(&self) -> Option<Duration> {
        let wait = (*self.wait.lock())?;
        wait.is_logged.then(|| wait.since.elapsed())
    }

    /// Whether the leader commits nothing, whichever member that is.
    pub(super) fn of_leader(&self) -> bool {
        self.replica.leader().is_some_and(|leader| {
            if leader.is_self {
                self.own().is_some()
            } else {
                self.replica.links.to(leader.member).commits_nothing
            }
        })
    }
}
