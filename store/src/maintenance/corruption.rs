//! Corruption check: its schedule, and the comparison of the members' hashes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::MemberId;
use crate::limits;

/// Result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All available hashes are equal.
    Consistent,
    /// These members differ from the majority of the cluster.
    Differ(Vec<MemberId>),
    /// Hashes differ, and no hash has a majority of the cluster.
    NoMajority,
}

/// Compares the hashes available in a cluster of `size` members, all taken at the same revision and
/// compaction floor.
pub fn compare(size: usize, digests: &[(MemberId, u32)]) -> Verdict {
    let mut votes: BTreeMap<u32, usize> = BTreeMap::new();
    for (_, digest) in digests {
        *votes.entry(*digest).or_default() += 1;
    }

    if votes.len() <= 1 {
        return Verdict::Consistent;
    }
    match votes.into_iter().find(|(_, votes)| *votes * 2 > size) {
        Some((majority, _)) => Verdict::Differ(
            digests
                .iter()
                .filter(|(_, digest)| *digest != majority)
                .map(|(member, _)| *member)
                .collect(),
        ),
        None => Verdict::NoMajority,
    }
}

/// When the leader runs a check: periodically, and after a compaction.
#[derive(Clone, Copy, Debug)]
pub struct CheckSchedule {
    /// Zero disables periodic checks. `None` is [`limits::BACKGROUND_CHECK_INTERVAL`], or longer if
    /// a check takes long.
    pub interval: Option<Duration>,
    /// Delay after a compaction; zero disables these checks.
    pub after_compaction: Duration,
}

/// The last check.
#[derive(Clone, Copy, Debug)]
pub struct LastCheck {
    pub ended: Duration,
    pub took: Duration,
    pub floor: i64,
}

impl CheckSchedule {
    /// Whether a check is due, given the current compaction floor.
    pub fn is_due(&self, now: Duration, floor: i64, last: LastCheck) -> bool {
        let idle = now.saturating_sub(last.ended);
        let default =
            || limits::BACKGROUND_CHECK_INTERVAL.max(last.took * limits::CHECK_IDLE_FACTOR);
        let interval = self.interval.unwrap_or_else(default);
        let compacted =
            floor > last.floor && !self.after_compaction.is_zero() && idle >= self.after_compaction;
        compacted || (!interval.is_zero() && idle >= interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(size: usize, digests: &[u32]) -> Verdict {
        let digests: Vec<(MemberId, u32)> =
            (1..).map(MemberId).zip(digests.iter().copied()).collect();
        super::compare(size, &digests)
    }

    #[test]
    fn members_that_differ_from_the_majority_are_found() {
        assert_eq!(compare(3, &[7, 7, 7]), Verdict::Consistent);
        assert_eq!(compare(3, &[7, 8, 7]), Verdict::Differ(vec![MemberId(2)]));
        assert_eq!(compare(3, &[8, 7, 7]), Verdict::Differ(vec![MemberId(1)]));
        assert_eq!(
            compare(5, &[8, 7, 7, 9, 7]),
            Verdict::Differ(vec![MemberId(1), MemberId(4)])
        );
    }

    #[test]
    fn a_verdict_needs_a_majority_of_the_whole_cluster() {
        assert_eq!(compare(3, &[7, 8, 9]), Verdict::NoMajority);
        assert_eq!(compare(2, &[7, 8]), Verdict::NoMajority);
        assert_eq!(
            compare(3, &[7, 8]),
            Verdict::NoMajority,
            "the third member is down"
        );
        assert_eq!(compare(5, &[7, 7, 8]), Verdict::NoMajority);
    }

    #[test]
    fn a_member_without_a_hash_is_ignored() {
        assert_eq!(compare(3, &[7]), Verdict::Consistent);
        assert_eq!(compare(3, &[]), Verdict::Consistent);
    }

    #[test]
    fn a_check_is_due_periodically_and_after_a_compaction() {
        let seconds = Duration::from_secs;
        let last = LastCheck {
            ended: seconds(1000),
            took: seconds(1),
            floor: 5,
        };
        let default = CheckSchedule {
            interval: None,
            after_compaction: seconds(60),
        };
        assert!(!default.is_due(seconds(1061), 5, last));
        assert!(!default.is_due(seconds(1059), 6, last));
        assert!(default.is_due(seconds(1060), 6, last));
        assert!(default.is_due(seconds(1000) + limits::BACKGROUND_CHECK_INTERVAL, 5, last));

        let slow = LastCheck {
            took: limits::BACKGROUND_CHECK_INTERVAL,
            ..last
        };
        assert!(!default.is_due(seconds(1000) + limits::BACKGROUND_CHECK_INTERVAL, 5, slow));

        let often = CheckSchedule {
            interval: Some(seconds(5)),
            after_compaction: Duration::ZERO,
        };
        assert!(often.is_due(seconds(1005), 5, slow) && !often.is_due(seconds(1004), 6, slow));

        let never = CheckSchedule {
            interval: Some(Duration::ZERO),
            after_compaction: seconds(60),
        };
        assert!(!never.is_due(seconds(1_000_000), 5, last) && never.is_due(seconds(1060), 6, last));
    }
}
