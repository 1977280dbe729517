//! The lessor: while this member leads, it renews leases and revokes expired ones.
//!
//! [`Deadlines`] exist only on the leader and are not replicated. A new leader restarts every lease
//! at its full TTL or its [checkpoint](super::lease_checkpoints), plus an election timeout. So does
//! one that regains its quorum. Requests arrive through [`lease_calls`](super::lease_calls).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Leadership;
use super::deadlines::{Deadlines, Ticket};
use super::leadership::Contact;
use super::lease_wire::{self, Lease, Renewals};
use super::propose::Proposer;
use super::read_index::Reads;
use super::refusal::Handled;
use super::replica::Replica;
use crate::codec;
use crate::command::{Command, LeaseCheckpoint};
use crate::consensus::read_quorum::Witness;
use crate::consensus::types::LogId;
use crate::error::StoreError;
use crate::ids::{LeaseId, MemberId, Term};
use crate::io::time::{sleep_until, timeout};
use crate::limits::{LEASE_CHECKPOINT_BATCH, READ_INDEX_TIMEOUT};
use crate::transport::Kind;

pub(super) struct Leases {
    replica: Arc<Replica>,
    contact: Arc<Contact>,
    reads: Arc<Reads>,
    proposer: Arc<Proposer>,
    deadlines: Arc<Deadlines>,
    /// Leases whose renewal waits until their checkpoint is cleared.
    to_clear: Mutex<BTreeSet<LeaseId>>,
    has_to_clear: Notify,
}

/// Requests.
impl Leases {
    pub(super) fn new(
        replica: &Arc<Replica>,
        contact: &Arc<Contact>,
        reads: &Arc<Reads>,
        proposer: &Arc<Proposer>,
        deadlines: Arc<Deadlines>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            contact: contact.clone(),
            reads: reads.clone(),
            proposer: proposer.clone(),
            deadlines,
            to_clear: Mutex::default(),
            has_to_clear: Notify::new(),
        }
    }

    /// Answers another member's `Renewals`, `KeepAlive` or `TimeToLive`.
    pub(super) async fn handle_call(&self, member: MemberId, kind: Kind, body: Bytes) -> Handled {
        let answers = match kind {
            Kind::Renewals => {
                let call: Renewals = codec::decode(&body)?;
                let leases: Vec<LeaseId> = call.leases.into_iter().map(LeaseId).collect();
                let witness = call.testimony.map(|testimony| testimony.of(member));
                self.renew(&leases, witness).await
            }
            Kind::KeepAlive => self.renew(&[lease_wire::decode_id(&body)?], None).await,
            _ => vec![self.time_to_live(lease_wire::decode_id(&body)?).await],
        };
        Ok(lease_wire::encode_answers(&answers))
    }

    /// Renews leases with one confirmation. No answer waits for a write that another one needs.
    pub(super) async fn renew(&self, leases: &[LeaseId], witness: Option<Witness>) -> Vec<Lease> {
        let term = self.replica.leadership.borrow().term;
        if planted!(RenewalWithoutQuorum) {
            return self.deadlines.renew(term, leases);
        }

        // The time that the confirmation takes must not cost a holder its lease.
        self.deadlines.extend(term, leases);
        let Some(term) = self.confirm(witness).await else {
            return vec![Lease::AskAgain; leases.len()];
        };

        // The deadlines first, so that a checkpoint opened after the check below has the new one.
        let mut answers = self.deadlines.renew(term, leases);
        for (lease, answer) in leases.iter().zip(&mut answers) {
            if matches!(answer, Lease::Found(_))
                && self.has_checkpoint(*lease)
                && !planted!(RenewalKeepsCheckpoint)
            {
                self.to_clear.lock().insert(*lease);
                self.has_to_clear.notify_one();
                *answer = Lease::AskAgain;
            }
        }
        answers
    }

    pub(super) async fn time_to_live(&self, lease: LeaseId) -> Lease {
        match self.confirm(None).await {
            Some(term) => self.deadlines.remaining(term, lease),
            None => Lease::AskAgain,
        }
    }

    /// The seconds that a lease has left, rounded up; `None` unless this member leads in `term`.
    pub(super) fn remaining_s(&self, term: Term, lease: LeaseId) -> Option<i64> {
        match self.deadlines.remaining(term, lease) {
            Lease::Found(times) => Some(times.remaining_s + 1),
            Lease::Missing | Lease::AskAgain => None,
        }
    }

    /// The term in which a quorum confirms this leader: a partitioned one must not renew a lease
    /// that its successor may have revoked.
    async fn confirm(&self, witness: Option<Witness>) -> Option<Term> {
        let by_heartbeats = async {
            let proof = self.reads.prove_leadership().await?;
            self.await_applied(proof).await
        };
        let confirmed = async {
            if witness.is_none() {
                return by_heartbeats.await;
            }

            // A witness speaks only for itself. Heartbeats may show that nobody has committed the
            // entry either.
            let proof = self.replica.raft.read_index_for(witness).await?;
            tokio::select! {
                biased;
                term = self.await_applied(proof) => term,
                Some(term) = by_heartbeats => Some(term),
            }
        };

        let limit = self.replica.links.stretch(READ_INDEX_TIMEOUT);
        timeout(limit, confirmed).await.ok()?
    }

    /// A grant or a revoke may be committed, but not applied here yet.
    async fn await_applied(&self, proof: LogId) -> Option<Term> {
        let mut progress = self.replica.progress.clone();
        let applied = progress.wait_for(|progress| progress.next > proof.index);
        applied.await.ok().map(|_| Term(proof.leader_id.term))
    }

    fn has_checkpoint(&self, lease: LeaseId) -> bool {
        self.replica.reader.lease_checkpoint(lease).is_some()
    }
}

/// The leader's own work.
impl Leases {
    /// Runs the lessor whenever this member leads.
    pub(super) async fn run(&self) {
        let mut leadership = self.replica.leadership.clone();
        loop {
            let now = *leadership.borrow_and_update();
            if now.is_self {
                self.lead(now).await;
                self.deadlines.demote();
                self.to_clear.lock().clear();
            } else if leadership.changed().await.is_err() {
                return;
            }
            if self.replica.stop.is_cancelled() {
                return;
            }
        }
    }

    /// Returns as soon as the quorum is lost, even while revokes are in flight. Holders cannot
    /// renew from then on, so no further lease may expire.
    async fn lead(&self, mine: Leadership) {
        // Apply all grants and expiries of earlier leaders before loading the table.
        if self.reads.barrier().await.is_err() {
            return;
        }

        let mut leadership = self.replica.leadership.clone();
        // The leadership may have changed during the barrier.
        if *leadership.borrow_and_update() != mine {
            return;
        }

        let election = self.replica.config.timing.election_max + self.contact.allowance();
        self.deadlines.promote(mine.term, election).await;

        tokio::select! {
            biased;
            () = self.replica.stop.cancelled() => {}
            _ = leadership.changed() => {}
            () = self.expire(mine.term) => {}
            () = self.clear_checkpoints(mine.term) => {}
        }
    }

    async fn expire(&self, term: Term) {
        let mut changes = self.replica.reader.lease_version();
        loop {
            let (expired, next) = self.deadlines.expired(term);
            if !expired.is_empty() {
                let revokes = expired.into_iter().map(|ticket| self.revoke(term, ticket));
                futures::future::join_all(revokes).await;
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
                () = sleep => {}
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Revokes a lease only in `term`: the holder may have renewed the lease with a successor while
    /// this member stalled.
    async fn revoke(&self, term: Term, ticket: Ticket) {
        let lease = ticket.lease;
        let revoke = Command::LeaseRevoke(pb::LeaseRevokeRequest { id: lease.0 });
        if planted!(DeposedLeaderRevokes) {
            let proposer = self.proposer.clone();
            let forwarded = async move { drop((proposer.propose(&revoke).await, ticket)) };
            return self.replica.tasks.spawn(forwarded);
        }

        match self.proposer.propose_expiry(term, &revoke, ticket).await {
            // `LeaseNotFound`: a client has just revoked it.
            Ok(_) | Err(StoreError::LeaseNotFound) => {
                self.replica.metrics.server.leases_expired.inc();
                tracing::debug!(%lease, "revoked an expired lease");
            }
            Err(StoreError::NotLeader) => {}
            Err(error) => tracing::warn!(%lease, %error, "cannot revoke an expired lease yet"),
        }
    }

    async fn clear_checkpoints(&self, term: Term) {
        loop {
            self.has_to_clear.notified().await;

            let leases = std::mem::take(&mut *self.to_clear.lock());
            // A holder asks again while its checkpoint is being cleared.
            let leases = leases.into_iter().filter(|id| self.has_checkpoint(*id));
            let leases: Vec<i64> = leases.map(|id| id.0).collect();

            for batch in leases.chunks(LEASE_CHECKPOINT_BATCH) {
                let clear = Command::LeaseCheckpoint(LeaseCheckpoint {
                    clear: batch.to_vec(),
                    ..LeaseCheckpoint::default()
                });
                // After a failure, the holders' next attempts ask for it again.
                if self.proposer.propose_in(term, &clear).await.is_err() {
                    break;
                }
            }
        }
    }
}
