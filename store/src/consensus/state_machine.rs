//! Adapts our state machine to openraft.
//!
//! Entries are applied in batches: one write of the state per batch, followed by the replies. Each
//! write includes the last log id and the membership, so a restart resumes exactly there. A
//! "snapshot" is a flush, because the state is on disk already except for its newest part. A copy
//! is made only for a follower that needs one.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::batch::{Applier, Reached};
use super::rebuild::{ApplyLock, Rebuilder};
use super::requests::Requests;
use super::types::{LeaderId, LogId, SnapshotMeta, StoredMembership, Types};
use super::{StateMachine, Storage};
use crate::codec;
use crate::ids::LogIndex;
use crate::io::checkpoint::{CheckpointDir, Checkpoints};
use crate::io::clock::Stopwatch;
use crate::io::offload::blocking;
use crate::limits::{APPLY_BATCH_BYTES, APPLY_BATCH_ENTRIES, WARN_APPLY};
use crate::metrics::{ApplyMetrics, SnapshotMetrics};
use crate::state::Applied;

/// Raft's part of [`Applied`]: the last applied log id and the membership.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Mark {
    pub last: Option<LogId>,
    pub membership: StoredMembership,
}

impl Mark {
    /// # Errors
    /// When the bytes are invalid.
    pub fn decode(applied: &Applied) -> io::Result<Self> {
        if applied.consensus.is_empty() {
            return Ok(Self::default());
        }
        let (last, membership) = codec::decode(&applied.consensus).map_err(io::Error::other)?;
        Ok(Self { last, membership })
    }

    /// The inverse of [`Mark::decode`].
    pub fn applied(&self) -> Applied {
        let consensus = codec::encode(&(self.last, &self.membership)).into();
        Applied {
            index: LogIndex(self.last.map_or(0, |id| id.index)),
            consensus,
        }
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.last,
            last_membership: self.membership.clone(),
        }
    }
}

/// This member's applied position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Index after the last applied entry.
    pub next: u64,
    /// The leader that appended that entry.
    pub leader: Option<LeaderId>,
}

impl Progress {
    pub(super) fn at(last: Option<LogId>) -> Self {
        Self {
            next: last.map_or(0, |id| id.index + 1),
            leader: last.map(|id| id.leader_id),
        }
    }
}

/// The state machine, owned by openraft's worker task.
pub struct Machine<M: StateMachine> {
    applier: Applier<M>,
    storage: M::Storage,
    checkpoints: Checkpoints,
    mark: Mark,
    /// Encoded `mark.membership`, cached because every batch writes it and it rarely changes.
    membership: Bytes,
    /// Before Raft runs, it requests a snapshot to learn what is durable.
    running: Arc<AtomicBool>,
    snapshots: SnapshotMetrics,
    apply_lock: ApplyLock,
}

impl<M: StateMachine> Machine<M> {
    /// # Errors
    /// When the state's position cannot be decoded.
    pub fn new(
        mut state: M,
        checkpoints: Checkpoints,
        requests: Arc<Requests>,
    ) -> io::Result<Self> {
        let mark = Mark::decode(state.applied())?;
        // A state from before the member table existed gets its members here.
        state.adopt_members(mark.membership.membership());

        let storage = state.storage();
        let (progress, _) = watch::channel(Progress::at(mark.last));
        let membership = encode_membership(&mark.membership);
        let state = Arc::new(Mutex::new(state));
        Ok(Self {
            applier: Applier {
                state,
                progress,
                requests,
                metrics: Arc::default(),
                warn_apply: WARN_APPLY,
            },
            storage,
            checkpoints,
            mark,
            membership,
            running: Arc::new(AtomicBool::new(false)),
            snapshots: SnapshotMetrics::default(),
            apply_lock: ApplyLock::default(),
        })
    }

    /// Records metrics from here on.
    #[must_use]
    pub fn measured(
        self,
        metrics: ApplyMetrics,
        snapshots: SnapshotMetrics,
        warn_apply: Duration,
    ) -> Self {
        let applier = Applier {
            metrics: Arc::new(metrics),
            warn_apply,
            ..self.applier
        };
        Self {
            applier,
            snapshots,
            ..self
        }
    }

    /// A handle that replaces the state while Raft runs.
    pub fn rebuilder(&self) -> Rebuilder<M> {
        Rebuilder {
            state: self.applier.state.clone(),
            apply_lock: self.apply_lock.clone(),
        }
    }

    pub(super) fn copier(&self) -> Copier {
        Copier {
            checkpoints: self.checkpoints.clone(),
            apply_lock: self.apply_lock.clone(),
        }
    }

    /// Updated after the applied data is visible and its requests are completed.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.applier.progress.subscribe()
    }

    /// The flag to set once Raft runs.
    pub fn running(&self) -> Arc<AtomicBool> {
        self.running.clone()
    }
}

pub(super) fn encode_membership(membership: &StoredMembership) -> Bytes {
    codec::encode(membership).into()
}

/// The data of a snapshot.
pub enum SnapshotData<S> {
    /// The live state, copied on demand.
    Live(S),
    /// A copy, deleted on drop.
    Copy(CheckpointDir),
}

/// Makes checkpoints without blocking the worker task.
#[derive(Clone)]
pub(super) struct Copier {
    checkpoints: Checkpoints,
    apply_lock: ApplyLock,
}

impl Copier {
    pub(super) async fn copy(
        &self,
        storage: impl Storage,
    ) -> io::Result<(SnapshotMeta, CheckpointDir)> {
        let dir = self.checkpoints.outgoing();
        let shared = self.apply_lock.clone().read_owned().await;
        blocking(move || {
            let _shared = shared;
            let applied = storage.checkpoint(dir.path())?;
            Ok((Mark::decode(&applied)?.meta(), dir))
        })
        .await
    }
}

/// Flushes the state without blocking the worker task.
pub struct Builder<S> {
    storage: S,
    apply_lock: ApplyLock,
    metrics: SnapshotMetrics,
}

impl<S: Storage> RaftSnapshotBuilder<Types> for Builder<S> {
    type SnapshotData = SnapshotData<S>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<S>, io::Error> {
        let storage = self.storage.clone();
        let _shared = self.apply_lock.read().await;
        let mut watch = Stopwatch::start();
        let applied = blocking(move || storage.flush()).await?;
        let flushed = watch.lap();

        let meta = Mark::decode(&applied)?.meta();
        self.metrics.note_saved(flushed, watch.lap());
        let index = meta.last_log_id.map_or(0, |id| id.index);
        tracing::info!("snapshot-index" = index, "saved snapshot to disk");
        Ok(Snapshot {
            meta,
            snapshot: SnapshotData::Live(self.storage.clone()),
        })
    }
}

type SnapshotOf<S> = openraft::alias::SnapshotOf<Types, SnapshotData<S>>;

impl<M: StateMachine> RaftStateMachine<Types> for Machine<M> {
    type SnapshotData = SnapshotData<M::Storage>;
    type SnapshotBuilder = Builder<M::Storage>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.mark.last, self.mark.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        loop {
            let mut batch = VecDeque::new();
            let mut bytes = 0;
            while batch.len() < APPLY_BATCH_ENTRIES && bytes < APPLY_BATCH_BYTES {
                let Some(item) = entries.next().await else {
                    break;
                };
                let (entry, responder) = item?;
                if let EntryPayload::Normal(command) = &entry.payload {
                    bytes += command.0.len();
                }
                batch.push_back((entry, responder));
            }
            if batch.is_empty() {
                return Ok(());
            }

            // A rebuild takes this lock exclusively, to pause between two batches.
            let shared = self.apply_lock.clone().read_owned().await;
            let before = Reached {
                last: self.mark.last,
                membership: self.membership.clone(),
                changed: None,
            };
            let Reached {
                last,
                membership,
                changed,
            } = self.applier.apply(batch, before).await?;
            drop(shared);

            self.mark.last = last;
            self.membership = membership;
            if let Some(changed) = changed {
                self.mark.membership = changed;
            }

            // The Raft core and heartbeats run on the same thread.
            tokio::task::yield_now().await;
        }
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Self::SnapshotBuilder> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        Builder {
            storage: self.storage.clone(),
            apply_lock: self.apply_lock.clone(),
            metrics: self.snapshots.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Self::SnapshotData,
    ) -> Result<(), io::Error> {
        let dir = match snapshot {
            SnapshotData::Copy(dir) => dir,
            SnapshotData::Live(storage) => self.copier().copy(storage).await?.1,
        };

        let _shared = self.apply_lock.clone().read_owned().await;
        let state = self.applier.state.clone();
        let applied = blocking(move || {
            let mut state = state.lock();
            state.install(dir.path())?;
            io::Result::Ok(state.applied().clone())
        })
        .await?;

        let mark = Mark::decode(&applied)?;
        if mark.last != meta.last_log_id {
            let what = format!(
                "a snapshot announced up to {:?} ends at {:?}",
                meta.last_log_id, mark.last
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }

        let index = mark.last.map_or(0, |id| id.index);
        tracing::info!("snapshot-index" = index, "applied snapshot");
        self.membership = encode_membership(&mark.membership);
        self.mark = mark;
        // Before the progress moves: a proposer that sees a later leader's entry applied would
        // retry a command that the snapshot may contain.
        if let Some(last) = &self.mark.last
            && !planted!(SnapshotKeepsProposals)
        {
            self.applier.requests.fail_up_to(last.leader_id);
        }
        self.applier
            .progress
            .send_replace(Progress::at(self.mark.last));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<M::Storage>>, io::Error> {
        if self.mark.last.is_none() {
            return Ok(None);
        }

        let mut meta = self.mark.meta();
        if !self.running.load(Ordering::Relaxed) && !planted!(PurgeAfterReplay) {
            // Raft purges the log up to the position reported here, and what it has just replayed
            // is only in memtables.
            let storage = self.storage.clone();
            meta = Mark::decode(&blocking(move || storage.flush()).await?)?.meta();
        }

        // The sender makes the copy, since no entry is applied while this runs.
        Ok(Some(Snapshot {
            meta,
            snapshot: SnapshotData::Live(self.storage.clone()),
        }))
    }
}
