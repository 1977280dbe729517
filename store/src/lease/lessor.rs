//! Lease deadlines on the leader. Pure: `now` is the time since any fixed monotonic start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::LeaseId;
use crate::limits;

/// Deadlines of all leases; empty on followers.
#[derive(Debug, Default)]
pub struct Lessor {
    leases: BTreeMap<LeaseId, Timed>,
    /// The leases ordered by deadline.
    deadlines: BTreeSet<(Duration, LeaseId)>,
}

#[derive(Clone, Copy, Debug)]
struct Timed {
    ttl_s: i64,
    deadline: Duration,
    /// Expired, with a revoke in flight: it cannot be renewed, and `deadline` is when the revoke is
    /// retried.
    expiring: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    Renewed {
        ttl_s: i64,
    },
    /// Too late, but the lease is not gone: if its revoke is never committed, the next leader
    /// restarts it.
    Expiring,
}

impl Lessor {
    /// Becomes the primary lessor: every lease restarts at its full TTL, plus `extend` for the time
    /// without a leader.
    pub fn promote(
        &mut self,
        now: Duration,
        leases: impl IntoIterator<Item = (LeaseId, i64)>,
        extend: Duration,
    ) {
        self.demote();
        for (id, ttl_s) in leases {
            self.resume(id, ttl_s, ttl_s, now + extend);
        }
    }

    /// Takes over a lease that has `remaining_s` left at `from`.
    pub(crate) fn resume(&mut self, id: LeaseId, ttl_s: i64, remaining_s: i64, from: Duration) {
        self.insert(id, ttl_s, from + ttl(remaining_s));
    }

    /// Drops all deadlines when this member no longer leads.
    pub fn demote(&mut self) {
        self.leases.clear();
        self.deadlines.clear();
    }

    pub fn granted(&mut self, id: LeaseId, ttl_s: i64, now: Duration) {
        self.remove(id);
        self.insert(id, ttl_s, now + ttl(ttl_s));
    }

    pub fn revoked(&mut self, id: LeaseId) {
        self.remove(id);
    }

    /// Restarts the lease; `None` if it is unknown.
    pub fn renew(&mut self, id: LeaseId, now: Duration) -> Option<Renewal> {
        let lease = *self.leases.get(&id)?;
        if lease.expiring || lease.deadline <= now {
            return Some(Renewal::Expiring);
        }

        self.remove(id);
        self.insert(id, lease.ttl_s, now + ttl(lease.ttl_s));
        Some(Renewal::Renewed { ttl_s: lease.ttl_s })
    }

    /// Remaining and granted TTL, in whole seconds.
    pub fn remaining(&self, id: LeaseId, now: Duration) -> Option<(i64, i64)> {
        let lease = self.leases.get(&id)?;
        if lease.expiring {
            return Some((0, lease.ttl_s));
        }
        let left = lease.deadline.saturating_sub(now).as_secs();
        Some((i64::try_from(left).unwrap_or(i64::MAX), lease.ttl_s))
    }

    /// Takes up to [`limits::LEASE_EXPIRE_BATCH`] expired leases, earliest deadline first. Each is
    /// returned again after [`limits::LEASE_REVOKE_RETRY`] unless it was revoked, because a revoke
    /// may fail.
    pub fn expired(&mut self, now: Duration) -> Vec<LeaseId> {
        let due: Vec<LeaseId> = self
            .deadlines
            .iter()
            .take_while(|(deadline, _)| *deadline <= now)
            .take(limits::LEASE_EXPIRE_BATCH)
            .map(|(_, id)| *id)
            .collect();

        for id in &due {
            self.retry_expiry(*id, now + limits::LEASE_REVOKE_RETRY);
        }
        due
    }

    /// Makes [`Lessor::expired`] return an expired lease again at `time`.
    pub(crate) fn retry_expiry(&mut self, id: LeaseId, time: Duration) {
        let ttl_s = self.remove(id).expect("only known leases expire");
        self.insert(id, ttl_s, time);
        self.leases.get_mut(&id).expect("just inserted").expiring = true;
    }

    /// Whether [`Lessor::expired`] has returned this lease.
    pub(crate) fn is_expiring(&self, id: LeaseId) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.expiring)
    }

    /// When [`Lessor::expired`] returns something next.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    fn insert(&mut self, id: LeaseId, ttl_s: i64, deadline: Duration) {
        self.leases.insert(
            id,
            Timed {
                ttl_s,
                deadline,
                expiring: false,
            },
        );
        self.deadlines.insert((deadline, id));
    }

    fn remove(&mut self, id: LeaseId) -> Option<i64> {
        let lease = self.leases.remove(&id)?;
        let queued = self.deadlines.remove(&(lease.deadline, id));
        assert!(queued, "every lease has a queued deadline");
        Some(lease.ttl_s)
    }
}

fn ttl(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: LeaseId = LeaseId(1);
    const B: LeaseId = LeaseId(2);

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn leading(leases: &[(LeaseId, i64)]) -> Lessor {
        let mut lessor = Lessor::default();
        lessor.promote(s(100), leases.iter().copied(), s(0));
        lessor
    }

    #[test]
    fn a_lease_expires_at_its_deadline() {
        let mut lessor = leading(&[(A, 10)]);
        assert_eq!(lessor.next_deadline(), Some(s(110)));
        assert!(lessor.expired(s(110) - Duration::from_millis(1)).is_empty());
        assert_eq!(lessor.expired(s(110)), [A]);
    }

    #[test]
    fn renewal_restarts_the_ttl() {
        let mut lessor = leading(&[(A, 10)]);
        assert_eq!(
            lessor.renew(A, s(108)),
            Some(Renewal::Renewed { ttl_s: 10 })
        );
        assert!(lessor.expired(s(117)).is_empty());
        assert_eq!(lessor.remaining(A, s(112)), Some((6, 10)));
        assert_eq!(lessor.renew(B, s(108)), None);
    }

    #[test]
    fn an_expired_lease_is_neither_renewed_nor_unknown_before_its_revoke() {
        let mut lessor = leading(&[(A, 10)]);
        assert_eq!(
            lessor.renew(A, s(110)),
            Some(Renewal::Expiring),
            "expired, but not taken yet"
        );
        lessor.expired(s(110));
        assert_eq!(lessor.renew(A, s(111)), Some(Renewal::Expiring));
        assert_eq!(lessor.remaining(A, s(111)), Some((0, 10)));
        lessor.revoked(A);
        assert_eq!(lessor.renew(A, s(111)), None);
    }

    #[test]
    fn a_lost_revoke_is_retried() {
        let mut lessor = leading(&[(A, 10)]);
        assert_eq!(lessor.expired(s(110)), [A]);
        assert!(lessor.expired(s(110)).is_empty());
        assert_eq!(lessor.expired(s(110) + limits::LEASE_REVOKE_RETRY), [A]);
        lessor.revoked(A);
        assert_eq!(lessor.next_deadline(), None);
    }

    #[test]
    fn a_new_leader_restarts_every_lease_and_adds_the_election() {
        let mut lessor = leading(&[(A, 10)]);
        lessor.promote(s(200), [(A, 10), (B, 20)], s(3));
        assert!(lessor.expired(s(212)).is_empty());
        assert_eq!(lessor.expired(s(213)), [A]);
        assert_eq!(
            lessor.expired(s(223)),
            [A, B],
            "A is retried: it is not revoked yet"
        );
    }

    #[test]
    fn a_follower_has_no_deadlines() {
        let mut lessor = leading(&[(A, 10)]);
        lessor.demote();
        assert_eq!(
            (lessor.renew(A, s(101)), lessor.remaining(A, s(101))),
            (None, None)
        );
        assert_eq!(lessor.next_deadline(), None);
    }

    #[test]
    fn many_leases_expire_in_bounded_batches() {
        let many = i64::try_from(limits::LEASE_EXPIRE_BATCH).unwrap() + 10;
        let leases: Vec<_> = (0..many)
            .map(|n| (LeaseId(many - n), 10 + n / 1000))
            .collect();
        let mut lessor = leading(&leases);
        assert_eq!(lessor.expired(s(111)).len(), limits::LEASE_EXPIRE_BATCH);
        assert_eq!(lessor.expired(s(111)).len(), 10);
        assert!(lessor.expired(s(111)).is_empty());
    }

    #[test]
    fn grants_and_revokes_update_the_deadlines() {
        let mut lessor = leading(&[]);
        lessor.granted(A, 5, s(100));
        lessor.granted(B, 50, s(100));
        lessor.revoked(A);
        assert_eq!(lessor.next_deadline(), Some(s(150)));
        lessor.revoked(LeaseId(77));
    }
}
