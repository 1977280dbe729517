//! Remembers what the leader had committed a moment ago. A member that has that much has caught up.
//!
//! A lag in entries would say little: ten large entries can take a minute on a slow link, and a
//! healthy member of a busy cluster is thousands behind.

use std::collections::VecDeque;
use std::time::Duration;

/// Times since the start of this process, and the commit index at each.
#[derive(Debug, Default)]
pub(crate) struct RecentCommits(VecDeque<(Duration, u64)>);

impl RecentCommits {
    /// Records the commit index. Returns that of `age` ago, or the first if there is none so old.
    pub(crate) fn observe(&mut self, now: Duration, committed: u64, age: Duration) -> u64 {
        self.0.push_back((now, committed));
        while self.0.get(1).is_some_and(|(at, _)| *at + age <= now) {
            self.0.pop_front();
        }
        self.0[0].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_due_once_it_is_old_enough() {
        let mut commits = RecentCommits::default();
        let mut due = |now_ms, committed| {
            let now = Duration::from_millis(now_ms);
            commits.observe(now, committed, Duration::from_secs(1))
        };

        assert_eq!(due(0, 10), 10);
        assert_eq!(due(500, 5000), 10);
        assert_eq!(due(1499, 5001), 10);
        assert_eq!(due(1500, 5001), 5000);
        assert_eq!(due(9000, 5001), 5001);
    }
}
