//! Takes renewals and questions about a TTL to the [lessor](Leases), here or on the leader, and
//! retries them.
//!
//! A follower forwards the renewals of all its clients in batches, so their number does not depend
//! on the round trip, and they never fill the connection that heartbeats use.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::Semaphore;

use super::TimeToLive;
use super::lease_wire::{self, Lease, Renewals};
use super::leases::Leases;
use super::replica::{Leader, Replica, until};
use super::single_flight::SingleFlight;
use crate::cluster::versions::PROTOCOL_RENEWALS;
use crate::codec;
use crate::error::StoreError;
use crate::ids::LeaseId;
use crate::io::time::{Instant, timeout, timeout_at};
use crate::limits::{LEASE_CALLS_MAX, READ_INDEX_TIMEOUT, RENEWALS_PER_CALL};
use crate::transport::client::Ordered;
use crate::transport::{Kind, Lane};

pub(super) struct LeaseCalls {
    replica: Arc<Replica>,
    leases: Arc<Leases>,
    forwarder: Arc<Forwarder>,
    /// A batch gets no answers if the leader has changed, or cannot be reached.
    batches: Arc<SingleFlight<Option<Arc<[Lease]>>, LeaseId>>,
}

impl LeaseCalls {
    pub(super) fn new(replica: &Arc<Replica>, leases: &Arc<Leases>) -> Self {
        Self {
            replica: replica.clone(),
            leases: leases.clone(),
            forwarder: Arc::new(Forwarder {
                replica: replica.clone(),
                calls: Semaphore::new(LEASE_CALLS_MAX),
            }),
            batches: Arc::default(),
        }
    }

    /// Renews leases until at least one has an answer: its TTL, or 0 if it does not exist.
    pub(super) async fn renew(&self, leases: &[LeaseId]) -> Result<Vec<Option<i64>>, StoreError> {
        let deadline = self.replica.deadline();
        loop {
            let leader = self.replica.leader();
            let answers = match leader {
                Some(leader) if leader.is_self => Some(self.leases.renew(leases, None).await),
                Some(_) => self.renew_elsewhere(leases, deadline).await,
                None => None,
            };

            let ttls = answers.into_iter().flatten().map(|answer| match answer {
                Lease::Found(times) => Some(times.granted_s),
                Lease::Missing => Some(0),
                Lease::AskAgain => None,
            });
            let ttls: Vec<Option<i64>> = ttls.collect();
            if ttls.iter().any(Option::is_some) {
                return Ok(ttls);
            }

            self.replica.wait_for_leader(leader, deadline).await?;
        }
    }

    async fn renew_elsewhere(&self, leases: &[LeaseId], deadline: Instant) -> Option<Vec<Lease>> {
        let forwarder = self.forwarder.clone();
        let forward = move |batch| forwarder.clone().forward(batch);
        let shared = self.batches.run_with(&self.replica.tasks, leases, forward);

        let (answers, start) = timeout_at(deadline, shared).await.ok()??;
        Some(answers?[start..][..leases.len()].to_vec())
    }

    pub(super) async fn time_to_live(
        &self,
        lease: LeaseId,
    ) -> Result<Option<TimeToLive>, StoreError> {
        let deadline = self.replica.deadline();
        loop {
            let leader = self.replica.leader();
            let answer = match leader {
                Some(leader) if leader.is_self => Some(self.leases.time_to_live(lease).await),
                Some(leader) => self.ask_leader(leader, lease, deadline).await,
                None => None,
            };

            match answer.unwrap_or(Lease::AskAgain) {
                Lease::Found(times) => return Ok(Some(times)),
                Lease::Missing => return Ok(None),
                Lease::AskAgain => self.replica.wait_for_leader(leader, deadline).await?,
            }
        }
    }

    async fn ask_leader(&self, leader: Leader, lease: LeaseId, deadline: Instant) -> Option<Lease> {
        let client = self.replica.client(leader.member, Lane::Control)?;
        let ask = async {
            let _permit = timeout_at(deadline, self.forwarder.calls.acquire()).await;
            let limit = until(deadline).min(self.replica.links.stretch(READ_INDEX_TIMEOUT));

            let body = lease_wire::encode_id(lease);
            let mut answer = client.call(Kind::TimeToLive, body, limit).await.ok()?;
            Some(lease_wire::decode_answer(&mut answer))
        };
        self.replica.while_leading(leader, ask).await
    }
}

struct Forwarder {
    replica: Arc<Replica>,
    calls: Semaphore,
}

impl Forwarder {
    /// Returns an answer for each lease, or none at all.
    async fn forward(self: Arc<Self>, batch: Vec<LeaseId>) -> Option<Arc<[Lease]>> {
        let leader = self.replica.leader().filter(|leader| !leader.is_self)?;
        let client = self.replica.client(leader.member, Lane::Control)?;

        let forward = async {
            let limit = self.replica.links.stretch(READ_INDEX_TIMEOUT);
            let connection = timeout(limit, client.ordered()).await.ok()?.ok()?;

            // A leader of an older release takes one lease per call. Concurrent calls still share
            // its confirmation.
            let (kind, per_call) = if connection.speaks(PROTOCOL_RENEWALS) {
                (Kind::Renewals, RENEWALS_PER_CALL)
            } else {
                (Kind::KeepAlive, 1)
            };
            let calls = batch.chunks(per_call);
            let calls = calls.map(|leases| self.call(&connection, kind, leases));
            Some(join_all(calls).await.into_iter().flatten().collect())
        };
        self.replica.while_leading(leader, forward).await
    }

    async fn call(&self, connection: &Ordered, kind: Kind, leases: &[LeaseId]) -> Vec<Lease> {
        let _permit = self.calls.acquire().await;
        let body = match kind {
            Kind::Renewals => Bytes::from(codec::encode(&Renewals {
                testimony: self.replica.raft.vouch(),
                leases: leases.iter().map(|lease| lease.0).collect(),
            })),
            _ => lease_wire::encode_id(leases[0]),
        };

        let limit = self.replica.links.stretch(READ_INDEX_TIMEOUT);
        let answers = async { connection.call_unless_silent(kind, body, limit)?.await };
        let mut answers = answers.await.unwrap_or_default();
        leases
            .iter()
            .map(|_| lease_wire::decode_answer(&mut answers))
            .collect()
    }
}
