//! What a leader has announced to each follower, and what a follower has made of it. Together they
//! bound the entries that a follower can have committed, which a read must wait for.

use smallvec::SmallVec;

use super::types::LogId;
use crate::ids::MemberId;

/// For each follower, the last entry that it may have committed without the leader's knowledge.
#[derive(Clone, Debug, Default)]
pub(super) struct Announced(SmallVec<(MemberId, LogId), 2>);

impl Announced {
    pub(super) fn record(&mut self, follower: MemberId, entry: LogId) {
        assert!(
            self.last() <= Some(entry),
            "a leader's announcements never go back"
        );

        // A read in a later term waits for that term's first entry, which follows all of these.
        self.0.retain(|(member, earlier)| {
            *member != follower && earlier.leader_id == entry.leader_id
        });
        self.0.push((follower, entry));
    }

    /// Takes a follower's word that it has committed nothing beyond `bound` by itself. That holds
    /// only for reads that began before it said so.
    pub(super) fn narrow(&mut self, follower: MemberId, bound: Option<LogId>) {
        let Some(bound) = bound else { return };
        for (member, entry) in &mut self.0 {
            if *member == follower && entry.leader_id == bound.leader_id {
                *entry = bound.min(*entry);
            }
        }
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.0.iter().map(|(_, entry)| *entry).max()
    }
}

/// The announcements of the newest leader that has reached this process.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Received {
    last: Option<LogId>,
    /// No process of this member has committed a later entry of that leader by itself.
    bound: Option<LogId>,
}

impl Received {
    pub(super) fn receive(&mut self, entry: LogId) {
        if self
            .last
            .is_none_or(|last| last.leader_id < entry.leader_id)
        {
            // An earlier process may have committed all that was announced before.
            self.bound = Some(entry);
        }
        self.last = self.last.max(Some(entry));
    }

    pub(super) fn note_committed(&mut self, entry: LogId) {
        self.bound = self.bound.max(Some(entry));
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.last
    }

    pub(super) fn bound(&self) -> Option<LogId> {
        self.bound
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::LeaderId;

    const ONE: MemberId = MemberId(1);
    const OTHER: MemberId = MemberId(2);

    fn entry(term: u64, index: u64) -> LogId {
        let node_id = MemberId(3);
        LogId::new(LeaderId { term, node_id }, index)
    }

    #[test]
    fn a_read_waits_for_what_any_follower_may_have_committed() {
        let mut announced = Announced::default();
        announced.record(OTHER, entry(2, 7));
        announced.record(ONE, entry(2, 9));

        announced.narrow(ONE, Some(entry(2, 5)));
        assert_eq!(announced.last(), Some(entry(2, 7)));

        announced.narrow(OTHER, Some(entry(2, 8)));
        assert_eq!(announced.last(), Some(entry(2, 7)));

        announced.narrow(OTHER, Some(entry(2, 4)));
        assert_eq!(announced.last(), Some(entry(2, 5)));
    }

    #[test]
    fn a_bound_says_nothing_about_the_announcements_of_another_term() {
        let mut announced = Announced::default();
        announced.record(ONE, entry(2, 9));

        announced.narrow(ONE, None);
        announced.narrow(ONE, Some(entry(1, 3)));
        assert_eq!(announced.last(), Some(entry(2, 9)));
    }

    #[test]
    fn a_bound_starts_at_the_first_announcement_of_a_leader_and_follows_commits() {
        let mut received = Received::default();
        assert_eq!(received.bound(), None);

        received.receive(entry(2, 5));
        received.receive(entry(2, 9));
        received.note_committed(entry(2, 4));
        assert_eq!(received.bound(), Some(entry(2, 5)));

        received.note_committed(entry(2, 7));
        received.receive(entry(1, 20));
        assert_eq!(received.bound(), Some(entry(2, 7)));

        received.receive(entry(3, 12));
        assert_eq!(received.bound(), Some(entry(3, 12)));
    }
}
