//! The leader's deadlines of leases, and its grants and expiries [in flight](InFlight).
//!
//! One lock guards both, so a decision never misses a grant: that is in flight until its change of
//! the lease table is published. Each operation first takes in such changes, so a lease can be
//! renewed as soon as its grant has returned.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntCounter;

use super::TimeToLive;
use super::lease_wire::Lease;
use crate::ids::{LeaseId, Term};
use crate::io::clock::{Clock, SystemClock};
use crate::io::offload::{discard, offload_if};
use crate::io::time::Instant;
use crate::lease::in_flight::{InFlight, Proposal};
use crate::lease::{Lessor, Renewal};
use crate::limits::LEADER_RETRY_PAUSE;
use crate::state::{LeaseChange, LeaseChanges, Reader};

pub(super) struct Deadlines {
    state: Mutex<State>,
    reader: Arc<Reader>,
    clock: SystemClock,
    renewed: IntCounter,
}

#[derive(Default)]
struct State {
    primary: Option<Primary>,
    /// Outlives `primary`, because a leader may lose its quorum and regain it in the same term.
    in_flight: InFlight,
}

/// The lessor of a leader that has a quorum.
struct Primary {
    term: Term,
    lessor: Lessor,
    /// The version of the lease table, as far as the lessor knows it.
    version: u64,
}

/// Keeps a proposal in flight until it is dropped. Raft holds it.
pub(super) struct Ticket {
    deadlines: Arc<Deadlines>,
    proposal: Proposal,
    term: Term,
    pub(super) lease: LeaseId,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.deadlines.state.lock();
        state.in_flight.end(self.proposal, self.term, self.lease);
    }
}

impl Deadlines {
    pub(super) fn new(reader: Arc<Reader>, renewed: IntCounter) -> Self {
        Self {
            state: Mutex::default(),
            reader,
            clock: SystemClock::default(),
            renewed,
        }
    }

    /// Restarts every lease at its full TTL or its checkpoint, plus `extend`.
    pub(super) async fn promote(&self, term: Term, extend: Duration) {
        let reader = self.reader.clone();
        let clock = self.clock;
        let load = async move {
            // The version first: a change in between is then applied twice, and not lost.
            let version = *reader.lease_version().borrow();
            let leases = reader.leases();

            let mut lessor = Lessor::default();
            let from = clock.now() + extend;
            for (id, ttl_s) in leases {
                let ttl_s = if planted!(NewLeaderShortensLeases) {
                    1
                } else {
                    ttl_s
                };
                let remaining_s = reader.lease_checkpoint(id).unwrap_or(ttl_s);
                lessor.resume(id, ttl_s, remaining_s, from);
            }

            Primary {
                term,
                lessor,
                version,
            }
        };

        let primary = offload_if(self.reader.has_many_leases(), load).await;
        self.state.lock().primary = Some(primary);
    }

    pub(super) fn demote(&self) {
        let primary = self.state.lock().primary.take();
        if self.reader.has_many_leases() {
            discard(primary);
        }
    }

    /// Restarts leases without promising anything, so it needs no confirmed leadership.
    pub(super) fn extend(&self, term: Term, leases: &[LeaseId]) {
        self.with_lessor(term, |lessor, _, now| {
            for lease in leases {
                lessor.renew(*lease, now);
            }
        });
    }

    /// Restarts leases, and returns what to tell their holders.
    pub(super) fn renew(&self, term: Term, leases: &[LeaseId]) -> Vec<Lease> {
        let renewed = self.with_lessor(term, |lessor, in_flight, now| {
            let renew = |lease: &LeaseId| {
                // A lessor that has restarted its leases has forgotten which of them had expired.
                let is_doomed = in_flight.has(Proposal::Expiry, term, *lease)
                    && !planted!(RestartForgetsExpiry);

                match lessor.renew(*lease, now) {
                    None => Lease::Missing,
                    Some(Renewal::Renewed { ttl_s }) if !is_doomed => {
                        self.renewed.inc();
                        Lease::renewed(ttl_s)
                    }
                    Some(_) if planted!(ExpiryReportedEarly) => Lease::Missing,
                    // Until the revoke is applied, or another member leads. etcd waits likewise.
                    Some(_) => Lease::AskAgain,
                }
            };
            leases.iter().map(renew).collect()
        });
        renewed.unwrap_or_else(|| vec![Lease::AskAgain; leases.len()])
    }

    pub(super) fn remaining(&self, term: Term, lease: LeaseId) -> Lease {
        let remaining = self.with_lessor(term, |lessor, in_flight, now| {
            let Some((remaining_s, granted_s)) = lessor.remaining(lease, now) else {
                return Lease::Missing;
            };

            let is_doomed = in_flight.has(Proposal::Expiry, term, lease);
            Lease::Found(TimeToLive {
                remaining_s: if is_doomed { 0 } else { remaining_s },
                granted_s,
            })
        });
        remaining.unwrap_or(Lease::AskAgain)
    }

    /// The ticket for a grant in `term`; `None` while a lease with that id expires.
    pub(super) fn admit_grant(self: &Arc<Self>, term: Term, lease: LeaseId) -> Option<Ticket> {
        let mut state = self.state.lock();
        let State { primary, in_flight } = &mut *state;

        // An expiry that waits for earlier grants counts too, or new ones could put it off for ever.
        let is_due = primary
            .as_ref()
            .is_some_and(|primary| primary.term == term && primary.lessor.is_expiring(lease));
        if is_due || in_flight.has(Proposal::Expiry, term, lease) {
            return None;
        }
        Some(self.issue(in_flight, Proposal::Grant, term, lease))
    }

    /// Tickets for the leases to revoke now, and the next deadline.
    pub(super) fn expired(self: &Arc<Self>, term: Term) -> (Vec<Ticket>, Option<Instant>) {
        let expired = self.with_lessor(term, |lessor, in_flight, now| {
            let mut tickets = Vec::new();
            for lease in lessor.expired(now) {
                if in_flight.has(Proposal::Grant, term, lease) && !planted!(ExpiryHitsLaterGrant) {
                    // A client may have revoked the lease before that grant, which then succeeds.
                    lessor.retry_expiry(lease, now + LEADER_RETRY_PAUSE);
                } else if !in_flight.has(Proposal::Expiry, term, lease) {
                    tickets.push(self.issue(in_flight, Proposal::Expiry, term, lease));
                }
            }

            let next = lessor.next_deadline();
            let next = next.map(|deadline| Instant::now() + deadline.saturating_sub(now));
            (tickets, next)
        });
        expired.unwrap_or_default()
    }

    fn issue(
        self: &Arc<Self>,
        in_flight: &mut InFlight,
        proposal: Proposal,
        term: Term,
        lease: LeaseId,
    ) -> Ticket {
        in_flight.begin(proposal, term, lease);
        Ticket {
            deadlines: self.clone(),
            proposal,
            term,
            lease,
        }
    }

    /// Runs `operation` if this member is the primary lessor of `term`.
    fn with_lessor<T>(
        &self,
        term: Term,
        operation: impl FnOnce(&mut Lessor, &mut InFlight, Duration) -> T,
    ) -> Option<T> {
        let mut state = self.state.lock();
        let State { primary, in_flight } = &mut *state;
        let primary = primary.as_mut().filter(|primary| primary.term == term)?;

        self.catch_up(primary);
        Some(operation(&mut primary.lessor, in_flight, self.clock.now()))
    }

    fn catch_up(&self, primary: &mut Primary) {
        let (changes, version) = self.reader.lease_changes(primary.version);
        primary.version = version;

        // Read after the changes, so that no TTL begins before its grant.
        let now = self.clock.now();
        let lessor = &mut primary.lessor;
        match changes {
            LeaseChanges::Changes(changes) => {
                for change in changes {
                    match change {
                        LeaseChange::Granted { id, ttl_s } => lessor.granted(id, ttl_s, now),
                        LeaseChange::Revoked { id } => lessor.revoked(id),
                    }
                }
            }
            // Some changes were missed. Restarting every lease ends none of them early.
            LeaseChanges::Table(leases) => lessor.promote(now, leases, Duration::ZERO),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::etcdserverpb as pb;

    use super::*;
    use crate::command::Command;
    use crate::io::time::sleep_until;
    use crate::limits::LEASE_CHANGES_KEPT;
    use crate::state::testing::Harness;

    const TERM: Term = Term(1);
    const LEASE: LeaseId = LeaseId(7);

    /// A leader whose only lease has run out.
    async fn leading() -> (Harness, Arc<Deadlines>) {
        let mut harness = Harness::new();
        harness.grant(LEASE.0, 60).unwrap();
        let renewed = IntCounter::new("renewed", "Renewals.").unwrap();
        let deadlines = Arc::new(Deadlines::new(harness.reader(), renewed));

        deadlines.promote(TERM, Duration::ZERO).await;
        deadlines.with_lessor(TERM, |lessor, _, now| lessor.granted(LEASE, 0, now));
        (harness, deadlines)
    }

    #[tokio::test]
    async fn an_expired_lease_is_missing_only_once_it_has_been_revoked() {
        let (mut harness, deadlines) = leading().await;
        assert_eq!(deadlines.renew(TERM, &[LEASE]), [Lease::AskAgain]);

        harness.revoke(LEASE.0).unwrap();
        assert_eq!(deadlines.renew(TERM, &[LEASE]), [Lease::Missing]);
    }

    #[tokio::test]
    async fn a_restarted_lease_is_not_renewed_until_its_expiry_is_discarded() {
        let (_harness, deadlines) = leading().await;
        let (expiries, _) = deadlines.expired(TERM);

        deadlines.demote();
        deadlines.promote(TERM, Duration::ZERO).await;
        assert_eq!(deadlines.renew(TERM, &[LEASE]), [Lease::AskAgain]);

        drop(expiries);
        assert_eq!(deadlines.renew(TERM, &[LEASE]), [Lease::renewed(60)]);
    }

    #[tokio::test]
    async fn a_lessor_that_has_missed_changes_remembers_an_expiry() {
        let (mut harness, deadlines) = leading().await;
        let (_expiries, _) = deadlines.expired(TERM);

        for id in (100..).take(LEASE_CHANGES_KEPT + 1) {
            let grant = Command::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 });
            harness.state.apply(&grant).unwrap();
        }
        harness.commit();

        assert_eq!(deadlines.renew(TERM, &[LEASE]), [Lease::AskAgain]);
    }

    #[tokio::test]
    async fn an_id_is_not_granted_while_its_expiry_is_in_flight() {
        let (mut harness, deadlines) = leading().await;
        let (expiries, _) = deadlines.expired(TERM);

        harness.revoke(LEASE.0).unwrap();
        assert_eq!(deadlines.renew(TERM, &[LEASE]), [Lease::Missing]);
        assert!(deadlines.admit_grant(TERM, LEASE).is_none());

        drop(expiries);
        assert!(deadlines.admit_grant(TERM, LEASE).is_some());
    }

    #[tokio::test]
    async fn an_expiry_waits_for_earlier_grants_of_its_id_and_not_for_later_ones() {
        let (_harness, deadlines) = leading().await;
        let earlier = deadlines.admit_grant(TERM, LEASE).unwrap();

        assert!(deadlines.expired(TERM).0.is_empty());
        assert!(deadlines.admit_grant(TERM, LEASE).is_none());

        drop(earlier);
        let expiries = loop {
            match deadlines.expired(TERM) {
                (expiries, Some(next)) if expiries.is_empty() => sleep_until(next).await,
                (expiries, _) => break expiries,
            }
        };
        assert_eq!(expiries[0].lease, LEASE);
    }
}
