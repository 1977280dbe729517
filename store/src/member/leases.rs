//! The lessor: while this member leads, it renews leases and revokes expired ones.
//!
//! Deadlines exist only on the leader and are not replicated. A new leader restarts every lease at
//! its full TTL or its [checkpoint](super::lease_checkpoints), plus an election timeout. The lessor
//! applies pending changes of the lease table before each operation, so a lease can be renewed as
//! soon as its grant has returned.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kontiki_api::etcdserverpb as pb;
use parking_lot::Mutex;
use prometheus::IntCounter;

use super::leadership::Contact;
use super::propose::Proposer;
use super::read_index::Reads;
use super::replica::{Replica, until};
use super::{Leadership, TimeToLive};
use crate::command::{Command, LeaseCheckpoint};
use crate::error::StoreError;
use crate::ids::{LeaseId, Term};
use crate::io::clock::{Clock, SystemClock};
use crate::io::offload::{discard, offload_if};
use crate::io::time::{Instant, sleep_until, timeout};
use crate::lease::{Lessor, Renewal};
use crate::limits::READ_INDEX_TIMEOUT;
use crate::state::{LeaseChange, LeaseChanges, Reader};
use crate::transport::{Kind, Lane};

#[derive(Default)]
struct Timed {
    lessor: Lessor,
    version: u64,
    /// The term in which this member is the primary lessor.
    primary: Option<Term>,
}

/// The deadlines, which only the leader has.
struct Deadlines {
    timed: Mutex<Timed>,
    reader: Arc<Reader>,
    clock: Arc<dyn Clock>,
    renewed: IntCounter,
}

/// Result of an operation on a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lease<T> {
    /// Or the lease is expiring. Either way, the caller asks again.
    NotPrimary,
    Missing,
    Found(T),
}

impl Deadlines {
    fn new(reader: Arc<Reader>, clock: Arc<dyn Clock>, renewed: IntCounter) -> Self {
        Self {
            timed: Mutex::new(Timed::default()),
            reader,
            clock,
            renewed,
        }
    }

    async fn promote(&self, term: Term, extend: std::time::Duration) {
        let reader = self.reader.clone();
        let clock = self.clock.clone();
        let load = async move {
            // The version first: a change in between is then applied twice, and not lost.
            let (_, version) = reader.lease_changes(0);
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

            Timed {
                lessor,
                version,
                primary: Some(term),
            }
        };

        let timed = offload_if(self.reader.has_many_leases(), load).await;
        *self.timed.lock() = timed;
    }

    fn demote(&self) {
        let timed = std::mem::take(&mut *self.timed.lock());
        if self.reader.has_many_leases() {
            discard(timed);
        }
    }

    fn renew(&self, term: Term, lease: LeaseId) -> Lease<i64> {
        match self.with_lessor(term, |lessor, now| lessor.renew(lease, now)) {
            Lease::Found(Renewal::Renewed { ttl_s }) => {
                self.renewed.inc();
                Lease::Found(ttl_s)
            }
            Lease::Found(Renewal::Expiring) if planted!(ExpiryReportedEarly) => Lease::Missing,
            // The caller asks again, until the revoke is applied or another member leads. etcd
            // waits likewise.
            Lease::Found(Renewal::Expiring) | Lease::NotPrimary => Lease::NotPrimary,
            Lease::Missing => Lease::Missing,
        }
    }

    fn remaining(&self, term: Term, lease: LeaseId) -> Lease<TimeToLive> {
        self.with_lessor(term, |lessor, now| {
            let (remaining_s, granted_s) = lessor.remaining(lease, now)?;
            Some(TimeToLive {
                remaining_s,
                granted_s,
            })
        })
    }

    /// Runs `operation` if this member is the primary lessor of `term`, in which it must have
    /// confirmed its leadership.
    fn with_lessor<T>(
        &self,
        term: Term,
        operation: impl FnOnce(&mut Lessor, std::time::Duration) -> Option<T>,
    ) -> Lease<T> {
        let mut timed = self.timed.lock();
        if timed.primary != Some(term) {
            return Lease::NotPrimary;
        }

        self.catch_up(&mut timed);
        match operation(&mut timed.lessor, self.clock.now()) {
            Some(result) => Lease::Found(result),
            None => Lease::Missing,
        }
    }

    /// The leases to revoke now, and the next deadline.
    fn expired(&self) -> (Vec<LeaseId>, Option<Instant>) {
        let mut timed = self.timed.lock();
        self.catch_up(&mut timed);
        let now = self.clock.now();
        let expired = timed.lessor.expired(now);
        let next = timed
            .lessor
            .next_deadline()
            .map(|deadline| Instant::now() + deadline.saturating_sub(now));
        (expired, next)
    }

    fn catch_up(&self, timed: &mut Timed) {
        let now = self.clock.now();
        let (changes, version) = self.reader.lease_changes(timed.version);
        timed.version = version;

        match changes {
            LeaseChanges::Changes(changes) => {
                for change in changes {
                    match change {
                        LeaseChange::Granted { id, ttl_s } => timed.lessor.granted(id, ttl_s, now),
                        LeaseChange::Revoked { id } => timed.lessor.revoked(id),
                    }
                }
            }
            // Some changes were missed. Restarting every lease ends none of them early.
            LeaseChanges::Table(leases) => {
                timed.lessor.promote(now, leases, std::time::Duration::ZERO)
            }
        }
    }
}

pub(super) struct Leases {
    replica: Arc<Replica>,
    contact: Arc<Contact>,
    reads: Arc<Reads>,
    proposer: Arc<Proposer>,
    deadlines: Deadlines,
}

impl Leases {
    pub(super) fn new(
        replica: &Arc<Replica>,
        contact: &Arc<Contact>,
        reads: &Arc<Reads>,
        proposer: &Arc<Proposer>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            contact: contact.clone(),
            reads: reads.clone(),
            proposer: proposer.clone(),
            deadlines: Deadlines::new(
                replica.reader.clone(),
                Arc::new(SystemClock::default()),
                replica.metrics.server.leases_renewed.clone(),
            ),
        }
    }

    pub(super) async fn keep_alive(&self, lease: LeaseId) -> Result<i64, StoreError> {
        let renewed = self.call_primary(Kind::KeepAlive, lease).await?;
        Ok(renewed.map_or(0, |ttl| ttl.granted_s))
    }

    pub(super) async fn time_to_live(
        &self,
        lease: LeaseId,
    ) -> Result<Option<TimeToLive>, StoreError> {
        self.call_primary(Kind::TimeToLive, lease).await
    }

    /// Handles `KeepAlive` and `TimeToLive`. Confirms leadership first: a partitioned leader must
    /// not renew a lease that its successor may have revoked.
    pub(super) async fn handle_lease_call(&self, kind: Kind, lease: LeaseId) -> Bytes {
        if planted!(RenewalWithoutQuorum) {
            return encode_ttl(
                self.deadlines
                    .renew(self.replica.leadership.borrow().term, lease),
            );
        }

        let Some(proof) = self.reads.prove_leadership().await else {
            return encode_times(Lease::NotPrimary);
        };

        let term = Term(proof.leader_id.term);
        let mut progress = self.replica.progress.clone();
        // The wait below may be for the followers' disks, and must not cost a holder its lease.
        if kind == Kind::KeepAlive && progress.borrow().next <= proof.index {
            self.deadlines
                .with_lessor(term, |lessor, now| lessor.renew(lease, now));
        }

        // A grant or a revoke may be committed, but not applied here yet.
        let applied = progress.wait_for(|progress| progress.next > proof.index);
        let limit = self.replica.links.stretch(READ_INDEX_TIMEOUT);
        if !matches!(timeout(limit, applied).await, Ok(Ok(_))) {
            return encode_times(Lease::NotPrimary);
        }

        match kind {
            Kind::KeepAlive => encode_ttl(self.renew(term, lease).await),
            _ => encode_times(self.deadlines.remaining(term, lease)),
        }
    }

    async fn renew(&self, term: Term, lease: LeaseId) -> Lease<i64> {
        // The deadline first, so that a checkpoint opened after this check has the new one.
        let renewed = self.deadlines.renew(term, lease);
        let has_checkpoint = self.replica.reader.lease_checkpoint(lease).is_some();
        if !has_checkpoint
            || !matches!(renewed, Lease::Found(_))
            || planted!(RenewalKeepsCheckpoint)
        {
            return renewed;
        }

        let clear = Command::LeaseCheckpoint(LeaseCheckpoint {
            clear: vec![lease.0],
            ..LeaseCheckpoint::default()
        });
        match self.proposer.propose_in(term, &clear).await {
            Ok(_) => renewed,
            Err(_) => Lease::NotPrimary,
        }
    }

    /// The seconds that a lease has left, rounded up; `None` unless this member leads in `term`.
    pub(super) fn remaining_s(&self, term: Term, lease: LeaseId) -> Option<i64> {
        match self.deadlines.remaining(term, lease) {
            Lease::Found(times) => Some(times.remaining_s + 1),
            Lease::Missing | Lease::NotPrimary => None,
        }
    }

    /// Sends a lease operation to the leader, which may be this member, with retries.
    async fn call_primary(
        &self,
        kind: Kind,
        lease: LeaseId,
    ) -> Result<Option<TimeToLive>, StoreError> {
        let deadline = self.replica.deadline();
        loop {
            let leader = self.replica.leader();
            let answer = match leader {
                None => None,
                Some(leader) if leader.is_self => Some(self.handle_lease_call(kind, lease).await),
                Some(leader) => match self.replica.client(leader.member, Lane::Control) {
                    Some(client) => {
                        let body = Bytes::copy_from_slice(&lease.0.to_le_bytes());
                        let answer = client.call(
                            kind,
                            body,
                            until(deadline).min(self.replica.links.stretch(READ_INDEX_TIMEOUT)),
                        );
                        self.replica
                            .while_leading(leader, async { answer.await.ok() })
                            .await
                    }
                    None => None,
                },
            };

            match answer.map_or(Lease::NotPrimary, decode) {
                Lease::Found(times) => return Ok(Some(times)),
                Lease::Missing => return Ok(None),
                Lease::NotPrimary => self.replica.wait_for_leader(leader, deadline).await?,
            }
        }
    }

    /// Runs the lessor whenever this member leads.
    pub(super) async fn run(&self) {
        let mut leadership = self.replica.leadership.clone();
        loop {
            let now = *leadership.borrow_and_update();
            if now.is_self {
                self.lead_leases(now).await;
                self.deadlines.demote();
            } else if leadership.changed().await.is_err() {
                return;
            }
            if self.replica.stop.is_cancelled() {
                return;
            }
        }
    }

    async fn lead_leases(&self, mine: Leadership) {
        // Apply all grants of earlier leaders before loading the table.
        if self.reads.barrier().await.is_err() {
            return;
        }

        let mut leadership = self.replica.leadership.clone();
        let mut changes = self.replica.reader.lease_version();
        // The leadership may have changed during the barrier.
        if *leadership.borrow_and_update() != mine {
            return;
        }

        self.deadlines
            .promote(
                mine.term,
                self.replica.config.timing.election_max + self.contact.allowance(),
            )
            .await;

        loop {
            let (expired, next) = self.deadlines.expired();
            if !expired.is_empty() {
                self.revoke(mine.term, expired).await;
                continue;
            }

            let sleep = async {
                match next {
                    Some(next) => sleep_until(next).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                () = sleep => {}
                changed = changes.changed() => if changed.is_err() { return },
                _ = leadership.changed() => if *leadership.borrow() != mine { return },
            }
        }
    }

    /// Only in `term`: the holders of these leases may have renewed them with a successor while
    /// this member stalled.
    async fn revoke(&self, term: Term, leases: Vec<LeaseId>) {
        let commands: Vec<Command> = leases
            .iter()
            .map(|lease| Command::LeaseRevoke(pb::LeaseRevokeRequest { id: lease.0 }))
            .collect();
        let proposals = commands
            .iter()
            .map(|command| self.proposer.propose_in(term, command));
        let outcomes = futures::future::join_all(proposals).await;

        for (lease, outcome) in leases.iter().zip(outcomes) {
            match outcome {
                // `LeaseNotFound`: a client has just revoked it.
                Ok(_) | Err(StoreError::LeaseNotFound) => {
                    self.replica.metrics.server.leases_expired.inc();
                    tracing::debug!(%lease, "revoked an expired lease");
                }
                Err(StoreError::NotLeader) => {}
                Err(error) => {
                    tracing::warn!(%lease, %error, "cannot revoke an expired lease, retrying")
                }
            }
        }
    }
}

const NOT_PRIMARY: u8 = 0;
const MISSING: u8 = 1;
const FOUND: u8 = 2;

fn encode_ttl(lease: Lease<i64>) -> Bytes {
    encode_times(match lease {
        Lease::Found(ttl_s) => Lease::Found(TimeToLive {
            remaining_s: ttl_s,
            granted_s: ttl_s,
        }),
        Lease::Missing => Lease::Missing,
        Lease::NotPrimary => Lease::NotPrimary,
    })
}

fn encode_times(lease: Lease<TimeToLive>) -> Bytes {
    let mut bytes = BytesMut::with_capacity(17);
    match lease {
        Lease::NotPrimary => bytes.put_u8(NOT_PRIMARY),
        Lease::Missing => bytes.put_u8(MISSING),
        Lease::Found(TimeToLive {
            remaining_s,
            granted_s,
        }) => {
            bytes.put_u8(FOUND);
            bytes.put_i64_le(remaining_s);
            bytes.put_i64_le(granted_s);
        }
    }
    bytes.freeze()
}

fn decode(mut bytes: Bytes) -> Lease<TimeToLive> {
    match bytes.first() {
        Some(&MISSING) => Lease::Missing,
        Some(&FOUND) if bytes.len() == 17 => {
            bytes.advance(1);
            Lease::Found(TimeToLive {
                remaining_s: bytes.get_i64_le(),
                granted_s: bytes.get_i64_le(),
            })
        }
        _ => Lease::NotPrimary,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::state::{State, StateOptions};

    #[test]
    fn an_expired_lease_is_missing_only_once_it_has_been_revoked() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::open(dir.path(), StateOptions::default()).unwrap();
        let renewed = IntCounter::new("renewed", "Renewals.").unwrap();
        let leases = Deadlines::new(state.reader(), Arc::new(SystemClock::default()), renewed);
        let (term, lease) = (Term(1), LeaseId(7));
        leases.timed.lock().primary = Some(term);
        assert_eq!(leases.renew(term, lease), Lease::Missing);
        leases.timed.lock().lessor.granted(lease, 0, Duration::ZERO);
        assert_eq!(leases.renew(term, lease), Lease::NotPrimary);
        leases.timed.lock().lessor.revoked(lease);
        assert_eq!(leases.renew(term, lease), Lease::Missing);
    }
}
