//! Finds members that answer, but cannot be relied on to store entries, and so do not count for the
//! quorum.

use std::time::Duration;

use kontiki_store::ids::LogIndex;
use kontiki_store::member::Overview;
use tokio::time::Instant;

/// A slow disk takes a fraction of this.
pub const DISK_WAIT_MAX: Duration = Duration::from_secs(5);
/// A follower learns of a commit with the next heartbeat at the latest.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(3);
/// What a timeout grows by: enough to connect, shake hands and ask, with a retransmission.
const ROUND_TRIPS: u32 = 10;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// A write of its log has been waiting for this long.
    Disk(Duration),
    /// The member is behind the leader, and has received nothing for this long.
    Replication(Duration),
    /// The member's disk is older than what it has promised, so it does not vote.
    Rollback,
    /// Large messages of the leader do not reach it in time, so it could not carry the load.
    Link,
    /// The member leads, and has committed none of its entries for this long.
    Commit(Duration),
}

/// A timeout for a LAN, on a path with this round trip.
pub fn stretched(timeout: Duration, round_trip: Duration) -> Duration {
    timeout + ROUND_TRIPS * round_trip
}

impl Stall {
    /// A member that is behind the leader is asked for its commit index again and again: only that
    /// tells a lag from a stall.
    pub async fn of<F: Future<Output = Option<LogIndex>>>(
        overview: &Overview,
        leader: Option<&Overview>,
        round_trip: Duration,
        mut committed: impl FnMut() -> F,
    ) -> Option<Self> {
        if overview.disk_wait > DISK_WAIT_MAX {
            return Some(Self::Disk(overview.disk_wait));
        }
        if overview.is_rolled_back {
            return Some(Self::Rollback);
        }

        if let Some(length) = overview.standstill {
            return Some(Self::Commit(length));
        }

        let leader = leader?;
        if leader.degraded_links.contains(&overview.id) {
            return Some(Self::Link);
        }
        if overview.committed >= leader.committed {
            return None;
        }

        let wait_max = stretched(PROGRESS_TIMEOUT, round_trip);
        let deadline = Instant::now() + wait_max;
        // No answer, `None`, compares below every index, so it is no progress.
        while committed().await <= Some(overview.committed) {
            if Instant::now() > deadline {
                return Some(Self::Replication(wait_max));
            }
            tokio::time::sleep(PROGRESS_INTERVAL).await;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges the stall of a member at index 10, whose later answers are `later`, and then 10
    /// again.
    async fn stall(disk_wait_s: u64, of_leader: Option<u64>, later: &[u64]) -> Option<Stall> {
        let overview = Overview {
            committed: LogIndex(10),
            disk_wait: Duration::from_secs(disk_wait_s),
            ..Overview::default()
        };
        let leader = of_leader.map(|index| Overview {
            committed: LogIndex(index),
            ..Overview::default()
        });

        let mut later = later.iter().copied();
        let committed = || std::future::ready(Some(LogIndex(later.next().unwrap_or(10))));
        Stall::of(
            &overview,
            leader.as_ref(),
            Duration::from_millis(10),
            committed,
        )
        .await
    }

    #[tokio::test]
    async fn a_member_behind_a_degraded_link_stalls_although_it_has_caught_up() {
        let member = Overview::default();
        let leader = Overview {
            degraded_links: vec![member.id],
            ..Overview::default()
        };

        let stall = Stall::of(&member, Some(&leader), Duration::ZERO, async || None).await;
        assert_eq!(stall, Some(Stall::Link));
    }

    #[tokio::test]
    async fn a_leader_that_commits_nothing_stalls() {
        let length = Duration::from_secs(9);
        let leader = Overview {
            standstill: Some(length),
            ..Overview::default()
        };

        let stall = Stall::of(&leader, Some(&leader), Duration::ZERO, async || None).await;
        assert_eq!(stall, Some(Stall::Commit(length)));
    }

    #[tokio::test]
    async fn a_rolled_back_member_stalls_also_without_a_leader() {
        let overview = Overview {
            is_rolled_back: true,
            ..Overview::default()
        };

        let stall = Stall::of(&overview, None, Duration::ZERO, async || None).await;
        assert_eq!(stall, Some(Stall::Rollback));
    }

    #[tokio::test]
    async fn a_member_stalls_if_its_disk_hangs_or_it_stays_behind() {
        assert_eq!(stall(0, Some(10), &[]).await, None, "the cluster is idle");
        assert_eq!(stall(0, None, &[]).await, None, "nobody could send entries");
        assert_eq!(stall(1, Some(99), &[10, 11]).await, None, "it catches up");

        assert_eq!(
            stall(0, Some(11), &[]).await,
            Some(Stall::Replication(Duration::from_millis(3100))),
            "the wait grows with the round trip"
        );
        assert_eq!(
            stall(6, None, &[]).await,
            Some(Stall::Disk(Duration::from_secs(6)))
        );
    }
}
