//! Checks that no two clients hold a lock, or lead an election, at the same time.
//!
//! It needs only what each client has seen. A winner *certainly* holds the lock from the answer
//! until it gives it up, or until the last TTL that it was promised has run out.

use std::ops::Range;
use std::time::Duration;

use kontiki_history::LeaseId;

/// One attempt to win, with a lease of its own. Times are those of the simulation.
#[derive(Clone, Debug)]
pub(super) struct Bid {
    lease: LeaseId,
    asked: Duration,
    pub(super) won: Option<Duration>,
    /// The lease lasts at least until then, unless it is revoked.
    pub(super) promised: Duration,
    /// When the first revoke was sent.
    released: Duration,
    /// When the client learned that the lease had ended.
    gone: Duration,
}

impl Bid {
    pub(super) fn new(lease: LeaseId, asked: Duration, promised: Duration) -> Self {
        Self {
            lease,
            asked,
            won: None,
            promised,
            released: Duration::MAX,
            gone: Duration::MAX,
        }
    }

    pub(super) fn note_released(&mut self, time: Duration) {
        self.released = self.released.min(time);
    }

    pub(super) fn note_gone(&mut self, time: Duration) {
        self.gone = self.gone.min(time);
    }

    /// When it certainly held the lock, which may be never.
    fn tenure(&self) -> Option<Range<Duration>> {
        let tenure = self.won?..self.promised.min(self.released);
        (!tenure.is_empty()).then_some(tenure)
    }

    /// A winner has held the lock at some instant of this time.
    fn chance(&self) -> Option<Range<Duration>> {
        Some(self.asked..self.won?.min(self.gone))
    }
}

/// # Errors
/// The first two bids that contradict each other.
pub(super) fn check(bids: &[Bid]) -> Result<(), String> {
    for holder in bids {
        let Some(held) = holder.tenure() else {
            continue;
        };

        for other in bids.iter().filter(|other| other.lease != holder.lease) {
            let holds_too = other
                .tenure()
                .is_some_and(|tenure| held.contains(&tenure.start));
            let had_no_chance = other
                .chance()
                .is_some_and(|chance| held.start <= chance.start && chance.end < held.end);

            if holds_too || had_no_chance {
                return Err(format!(
                    "lease {} won while lease {} held the lock\n  {other:?}\n  {holder:?}",
                    other.lease, holder.lease
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn winner(lease: LeaseId, asked_s: u64, won_s: u64, promised_s: u64) -> Bid {
        Bid {
            won: Some(s(won_s)),
            ..Bid::new(lease, s(asked_s), s(promised_s))
        }
    }

    #[test]
    fn a_successor_may_win_only_after_a_release_or_the_promised_ttl() {
        let mut holder = winner(1, 0, 1, 10);
        let early = winner(2, 0, 9, 20);
        let late = winner(2, 0, 10, 20);

        assert_eq!(check(&[holder.clone(), late]), Ok(()));
        let complaint = check(&[holder.clone(), early.clone()]).unwrap_err();
        assert!(complaint.starts_with("lease 2 won while lease 1 held"));

        holder.note_released(s(8));
        assert_eq!(check(&[holder, early]), Ok(()));
    }

    #[test]
    fn a_waiter_whose_lease_ended_during_anothers_tenure_never_wins() {
        let holder = winner(1, 0, 1, 10);
        let mut waiter = winner(2, 2, 11, 4);
        assert_eq!(check(&[holder.clone(), waiter.clone()]), Ok(()));

        waiter.note_gone(s(5));
        let complaint = check(&[holder, waiter]).unwrap_err();
        assert!(complaint.starts_with("lease 2 won while lease 1 held"));
    }
}
