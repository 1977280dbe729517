//! Slows heartbeats while nothing is written. They are most of an idle member's CPU time.
//!
//! No message announces it: leader and followers each see that the commit index stands still. The
//! extra time between heartbeats is the *slack*, which is added to every timeout, so that a late
//! heartbeat is tolerated for as long as under load. Followers allow for it before the leader uses
//! it. One that does not, such as a member of an earlier release, still hears the leader in time.

use std::time::Duration;

use super::Timing;
use super::election_timer::Role;
use crate::limits::IDLE_HEARTBEAT;

/// Heartbeats without a commit after which a follower allows for the slack.
const FOLLOWER_HEARTBEATS: u32 = 1;
/// The same for the leader. A follower may see a commit two heartbeats after it.
const LEADER_HEARTBEATS: u32 = 5;

#[derive(Debug)]
pub(super) struct Idle {
    heartbeat: Duration,
    slack: Duration,
    committed: Option<u64>,
    /// Time without a commit.
    quiet: Duration,
}

impl Idle {
    pub(super) fn new(timing: Timing) -> Self {
        // A configured heartbeat interval is kept, also when idle.
        let is_default = Timing::default()
            == Timing {
                request: Timing::default().request,
                ..timing
            };

        Self {
            heartbeat: timing.heartbeat,
            slack: if is_default {
                IDLE_HEARTBEAT - timing.heartbeat
            } else {
                Duration::ZERO
            },
            committed: None,
            quiet: Duration::ZERO,
        }
    }

    /// Records a heartbeat, sent or received `elapsed` after the last step. Silence is not
    /// recorded, or a follower would take a dead leader for an idle one.
    pub(super) fn beat(&mut self, committed: Option<u64>, elapsed: Duration) {
        self.quiet = if std::mem::replace(&mut self.committed, committed) == committed {
            self.quiet + elapsed
        } else {
            Duration::ZERO
        };
    }

    /// A new leader starts at the usual interval.
    pub(super) fn restart(&mut self) {
        self.quiet = Duration::ZERO;
    }

    /// How much later than usual the next heartbeat is due.
    pub(super) fn slack(&self, role: Role) -> Duration {
        let is_idle = match role {
            Role::Follower => self.quiet >= FOLLOWER_HEARTBEATS * self.heartbeat,
            Role::Leader => self.quiet >= LEADER_HEARTBEATS * self.heartbeat,
            Role::Undecided => false,
        };
        if is_idle { self.slack } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slack in milliseconds after heartbeats that show these commit indexes.
    fn slacks(timing: Timing, role: Role, commits: &[u64]) -> Vec<u128> {
        let mut idle = Idle::new(timing);
        let mut slack_after = |commit: &u64| {
            idle.beat(Some(*commit), timing.heartbeat);
            idle.slack(role).as_millis()
        };
        commits.iter().map(&mut slack_after).collect()
    }

    #[test]
    fn a_follower_that_lags_still_allows_for_the_slack_before_the_leader_uses_it() {
        let leader = slacks(
            Timing::default(),
            Role::Leader,
            &[1, 2, 2, 2, 2, 2, 2, 2, 3],
        );
        let follower = slacks(
            Timing::default(),
            Role::Follower,
            &[1, 1, 1, 2, 2, 2, 2, 2, 3],
        );

        assert_eq!(leader, [0, 0, 0, 0, 0, 0, 90, 90, 0]);
        assert_eq!(follower, [0, 90, 90, 0, 90, 90, 90, 90, 0]);
    }

    #[test]
    fn a_configured_interval_is_kept() {
        let timing = Timing {
            heartbeat: Duration::from_millis(20),
            ..Timing::default()
        };

        assert_eq!(slacks(timing, Role::Leader, &[1; 10]), [0; 10]);
    }
}
