//! Linearizable reads (ReadIndex), batched: one confirmation serves all reads that were waiting
//! when it started.
//!
//! The leader confirms with a quorum that it still leads. A follower gets the read index from the
//! leader and waits until it has applied up to there. A read that arrives during a confirmation
//! waits for the next one, because the running one may have started before a write that the read
//! must see.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::replica::{Leader, Replica, until};
use super::single_flight::SingleFlight;
use crate::consensus::types::LogId;
use crate::error::StoreError;
use crate::io::time::{Instant, timeout_at};
use crate::limits::READ_INDEX_TIMEOUT;
use crate::transport::{Kind, Lane};

type Outcome = Result<(), StoreError>;

pub(super) struct Reads {
    replica: Arc<Replica>,
    confirmation: Arc<SingleFlight<Outcome>>,
    leadership_proof: Arc<SingleFlight<Option<LogId>>>,
}

impl Reads {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: replica.clone(),
            confirmation: Arc::default(),
            leadership_proof: Arc::default(),
        }
    }

    /// Returns once everything that was committed before the call is applied here.
    pub(super) async fn barrier(self: &Arc<Self>) -> Outcome {
        let reads = self.clone();
        let confirm = move || {
            let reads = reads.clone();
            async move {
                let outcome = reads.confirm().await;
                if outcome.is_err() {
                    reads.replica.metrics.server.failed_read_indexes.inc();
                }
                outcome
            }
        };
        self.confirmation
            .run(&self.replica.tasks, confirm)
            .await
            .unwrap_or(Err(StoreError::Stopped))
    }

    /// Confirms with a quorum that this member leads; returns the newest log id that a client may
    /// have seen, or `None` if this member does not lead.
    pub(super) async fn prove_leadership(&self) -> Option<LogId> {
        let replica = self.replica.clone();
        let confirm = move || {
            let replica = replica.clone();
            async move {
                let deadline = Instant::now() + replica.links.stretch(READ_INDEX_TIMEOUT);
                timeout_at(deadline, replica.raft.read_index())
                    .await
                    .ok()
                    .flatten()
            }
        };
        self.leadership_proof
            .run(&self.replica.tasks, confirm)
            .await
            .flatten()
    }

    /// Runs one confirmation, with retries until there is a leader.
    async fn confirm(&self) -> Outcome {
        let deadline = self.replica.deadline();
        let mut progress = self.replica.progress.clone();
        loop {
            // An attempt ends before the deadline, so that a silent leader leaves time for its
            // successor.
            let attempt =
                deadline.min(Instant::now() + self.replica.links.stretch(READ_INDEX_TIMEOUT));
            let leader = self.replica.leader();
            let read_index = match leader {
                Some(leader) => self.fetch_read_index(leader, attempt).await,
                None => None,
            };
            if read_index.is_none() && Instant::now() >= attempt {
                self.replica.metrics.server.slow_read_indexes.inc();
            }

            if let Some(index) = read_index {
                let applied = progress.wait_for(|progress| {
                    progress.next + u64::from(planted!(ReadBeforeApply)) > index
                });
                return match timeout_at(deadline, applied).await {
                    Ok(Ok(_)) => Ok(()),
                    Ok(Err(_)) => Err(StoreError::Stopped),
                    Err(_) => Err(StoreError::Timeout),
                };
            }

            self.replica.wait_for_leader(leader, deadline).await?;
        }
    }

    async fn fetch_read_index(&self, leader: Leader, attempt: Instant) -> Option<u64> {
        if leader.is_self {
            return timeout_at(
                attempt,
                self.replica.while_leading(leader, self.read_index()),
            )
            .await
            .ok()
            .flatten();
        }

        let client = self.replica.client(leader.member, Lane::Control)?;
        let answer = client.call(Kind::ReadIndex, Bytes::new(), until(attempt));
        decode_index(
            self.replica
                .while_leading(leader, async { answer.await.ok() })
                .await?,
        )
    }

    /// The index up to which a member must have applied to serve the read; `None` if this member
    /// does not lead.
    pub(super) async fn read_index(&self) -> Option<u64> {
        if planted!(ReadWithoutQuorum) {
            return self.replica.raft.committed();
        }
        Some(self.replica.raft.read_index().await?.index)
    }
}

pub(super) fn encode_index(index: u64) -> Bytes {
    Bytes::copy_from_slice(&index.to_le_bytes())
}

fn decode_index(mut bytes: Bytes) -> Option<u64> {
    (bytes.len() == 8).then(|| bytes.get_u64_le())
}
