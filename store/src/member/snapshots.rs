//! Copies of the whole state: the snapshots that this member receives, and those that it gives to
//! other members and to backups.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::alarms::Quarantine;
use super::read_index::Reads;
use super::refusal::{Handled, Refusal};
use super::replica::Replica;
use crate::codec;
use crate::consensus::fetch::{ONLY_LEADER, Outgoing};
use crate::consensus::transfer::{Received, Receiver};
use crate::ids::MemberId;
use crate::io::checkpoint::{CheckpointDir, Checkpoints};
use crate::io::disk_full;
use crate::io::offload::blocking;
use crate::limits::{SNAPSHOT_IDLE, SNAPSHOT_NO_ROOM_PAUSE};
use crate::metrics::InProgress;
use crate::transport::Kind;

pub(super) struct Snapshots {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    quarantine: Arc<Quarantine>,
    checkpoints: Checkpoints,
    receiver: Arc<Receiver>,
    copies: Outgoing,
}

impl Snapshots {
    pub(super) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<Reads>,
        quarantine: &Arc<Quarantine>,
        checkpoints: Checkpoints,
    ) -> Self {
        let receiver = Receiver::new(checkpoints.clone(), replica.metrics.snapshots.clone());
        Self {
            replica: replica.clone(),
            reads: reads.clone(),
            quarantine: quarantine.clone(),
            receiver: Arc::new(receiver),
            copies: Outgoing::new(checkpoints.clone()),
            checkpoints,
        }
    }

    pub(super) async fn receive(&self, from: MemberId, kind: Kind, body: Bytes) -> Handled {
        if kind == Kind::SnapshotBegin {
            return self.begin(from, body).await;
        }

        let receiver = self.receiver.clone();
        if kind == Kind::SnapshotEnd {
            let received = blocking(move || receiver.end(from, &body)).await;
            let received = received.map_err(|error| self.reject(from, error))?;
            return self.install(from, received).await;
        }

        let answer = blocking(move || match kind {
            Kind::SnapshotDigest => receiver.reuse(from, &body),
            _ => receiver.chunk(from, body).map(|()| Bytes::new()),
        });
        answer.await.map_err(|error| self.reject(from, error))
    }

    async fn begin(&self, from: MemberId, manifest: Bytes) -> Handled {
        let receiver = self.receiver.clone();
        let error = match blocking(move || receiver.resume(from, &manifest)).await {
            Err(error) if disk_full::is_full(&error) => error,
            answer => return Ok(answer?),
        };
        tracing::warn!(%from, %error, "rejecting a snapshot; this member catches up once its disk has room");

        // Entries that a flush covers are a second copy, and too old to help another member.
        if let Some(flushed) = self.replica.raft.snapshot_end().checked_sub(1) {
            self.replica.raft.purge_log(flushed).await;
        }
        // The leader repeats a refused snapshot every second, and flushes its state each time.
        self.replica.pause(SNAPSHOT_NO_ROOM_PAUSE).await;
        Err(error.into())
    }

    fn reject(&self, from: MemberId, error: io::Error) -> Refusal {
        if disk_full::is_full(&error) {
            let disk = disk_full::describe(&self.replica.config.data_dir);
            tracing::warn!(%from, %error, "{disk} has no space for a snapshot; rejecting it");
        }
        error.into()
    }

    async fn install(&self, from: MemberId, Received { vote, meta, dir }: Received) -> Handled {
        tracing::info!(%from, %meta, "installing a snapshot");
        // The call is dropped if the sender's connection closes.
        let _applying = InProgress::start(&self.replica.metrics.server.snapshots_applying);

        let response = self.replica.raft.install_snapshot(vote, meta, dir).await?;
        Ok(codec::encode(&response).into())
    }

    /// Serves a member that rebuilds its state from this one's.
    pub(super) async fn send_state(
        self: Arc<Self>,
        to: MemberId,
        kind: Kind,
        body: Bytes,
    ) -> Handled {
        if self.quarantine.is_raised() {
            return Err(Refusal::Quarantined);
        }
        // A quorum confirms it, because a deposed leader may not know yet.
        if kind == Kind::FetchBegin
            && *body == *ONLY_LEADER
            && self.reads.prove_leadership().await.is_none()
        {
            return Err(Refusal::NotLeader);
        }

        let given = blocking(move || match kind {
            Kind::FetchBegin => self.copies.begin(to, &self.replica.storage),
            Kind::FetchPart => self.copies.part(to, body),
            _ => {
                self.copies.end(to);
                Ok(Bytes::new())
            }
        });
        Ok(given.await?)
    }

    /// Deletes the copies of abandoned transfers.
    pub(super) async fn run(self: &Arc<Self>) {
        while self.replica.pause(SNAPSHOT_IDLE).await {
            let snapshots = self.clone();
            blocking(move || {
                snapshots.copies.expire();
                snapshots.receiver.expire();
            })
            .await;
        }
    }

    pub(super) async fn checkpoint(&self) -> io::Result<CheckpointDir> {
        // Whoever backs up the leader expects all acknowledged writes.
        self.reads.await_announced().await;

        let storage = self.replica.storage.clone();
        let dir = self.checkpoints.outgoing();
        blocking(move || storage.checkpoint(dir.path()).map(|_| dir)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::{SnapshotMeta, Vote};
    use crate::member::tests::{Cluster, run};

    #[test]
    fn an_installation_that_is_dropped_is_no_longer_in_progress() {
        run(async {
            let cluster = Cluster::start(1).await;
            let member = &cluster.members[&cluster.leader().await];
            let snapshots = &member.parts.snapshots;
            let applying = &member.metrics().server.snapshots_applying;
            // Raft refuses a snapshot of so old a term, so the member keeps its state.
            let sender = MemberId(9);
            let received = Received {
                vote: Vote::new_committed(0, sender),
                meta: SnapshotMeta::default(),
                dir: snapshots.checkpoints.incoming(),
            };

            let mut installation = Box::pin(snapshots.install(sender, received));
            assert!(futures::poll!(&mut installation).is_pending());
            assert_eq!(applying.get(), 1);
            drop(installation);

            assert_eq!(applying.get(), 0);
            member.shutdown().await;
        });
    }
}
