//! Lease checkpoints: the leader replicates how long leases have left, so that an election does not
//! restart them. The feature gate `LeaseCheckpoint` turns them on.
//!
//! A checkpoint never undercuts an acknowledged renewal, because it takes two entries. The first
//! opens it at the full TTL; from then on, a renewal clears it before it answers. Only then is the
//! deadline read, and the second entry lowers the checkpoint if it is still open. A single entry
//! could land after a renewal, or on a new lease with the same id.

use super::format::DataFormat;
use super::leases::Leases;
use super::propose::Proposer;
use super::replica::Replica;
use crate::command::{Command, LeaseCheckpoint};
use crate::error::StoreError;
use crate::ids::{LeaseId, Term};
use crate::io::offload::offload_if;
use crate::limits::{LEASE_CHECKPOINT_BATCH, LEASE_CHECKPOINT_PAUSE};

/// The first data format with checkpoints.
const FORMAT: u16 = 4;

pub(super) struct Checkpointer<'a> {
    pub(super) replica: &'a Replica,
    pub(super) leases: &'a Leases,
    pub(super) proposer: &'a Proposer,
    pub(super) format: &'a DataFormat,
}

impl Checkpointer<'_> {
    pub(super) async fn run(self) {
        let config = &self.replica.config;
        let is_enabled = config.gates.is_enabled("LeaseCheckpoint");
        loop {
            // A member without the gate still stores its leader's checkpoints.
            if is_enabled || self.replica.reader.has_lease_checkpoints() {
                self.format.request(FORMAT);
            }
            if !self
                .replica
                .pause(config.tuning.lease_checkpoint_interval)
                .await
            {
                return;
            }

            let leadership = *self.replica.leadership.borrow();
            if is_enabled
                && leadership.is_self
                && self.replica.format() >= FORMAT
                && let Err(error) = self.checkpoint_all(leadership.term).await
            {
                tracing::warn!(%error, "cannot checkpoint leases, retrying");
            }
        }
    }

    async fn checkpoint_all(&self, term: Term) -> Result<(), StoreError> {
        let reader = self.replica.reader.clone();
        let leases = offload_if(reader.has_many_leases(), async move { reader.leases() }).await;

        for batch in leases.chunks(LEASE_CHECKPOINT_BATCH) {
            let due = batch
                .iter()
                .filter(|(id, ttl_s)| self.is_due(term, *id, *ttl_s));
            let due: Vec<i64> = due.map(|(id, _)| id.0).collect();
            if !due.is_empty() {
                self.checkpoint(term, due).await?;
            }

            if !self.replica.pause(LEASE_CHECKPOINT_PAUSE).await {
                break;
            }
        }
        Ok(())
    }

    /// Leases that are renewed often get no checkpoint, which would cost each renewal a write.
    fn is_due(&self, term: Term, lease: LeaseId, ttl_s: i64) -> bool {
        let interval = self.replica.config.tuning.lease_checkpoint_interval;
        let slack_s = (interval / 2).as_secs().cast_signed();

        let recorded_s = self.replica.reader.lease_checkpoint(lease).unwrap_or(ttl_s);
        let remaining_s = self.leases.remaining_s(term, lease);
        remaining_s.is_some_and(|remaining_s| remaining_s + slack_s < recorded_s)
    }

    async fn checkpoint(&self, term: Term, leases: Vec<i64>) -> Result<(), StoreError> {
        let open = Command::LeaseCheckpoint(LeaseCheckpoint {
            open: leases.clone(),
            ..LeaseCheckpoint::default()
        });
        self.proposer.propose_in(term, &open).await?;

        let remaining = |id| Some((id, self.leases.remaining_s(term, LeaseId(id))?));
        let lower = Command::LeaseCheckpoint(LeaseCheckpoint {
            remaining_s: leases.into_iter().filter_map(remaining).collect(),
            ..LeaseCheckpoint::default()
        });
        self.proposer.propose_in(term, &lower).await.map(drop)
    }
}
