//! Rebuilds the state of a quarantined member from the leader's, while Raft keeps running.
//!
//! Only the state is replaced. Log and vote stay, because other members rely on them.

use std::io;
use std::sync::Arc;

use super::alarms::Quarantine;
use super::replica::Replica;
use super::transfer::transfer_leadership;
use crate::consensus::fetch::{FetchError, fetch};
use crate::consensus::rebuild::Rebuilder;
use crate::error::StoreError;
use crate::ids::LogIndex;
use crate::io::checkpoint::Checkpoints;
use crate::io::time::{Instant, timeout_at};
use crate::limits::{REBUILD_CATCH_UP_TIMEOUT, REBUILD_PAUSE};
use crate::state::State;
use crate::transport::Lane;

pub(super) struct Rebuild {
    replica: Arc<Replica>,
    quarantine: Arc<Quarantine>,
    checkpoints: Checkpoints,
    rebuilder: Rebuilder<State>,
}

/// Why one attempt has not replaced the state. The next one follows after a pause.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error("no leader")]
    NoLeader,
    #[error("leadership is transferred first")]
    WasLeader,
    #[error(transparent)]
    Transfer(#[from] StoreError),
    #[error("the leader has no address")]
    NoAddress,
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Install(#[from] io::Error),
    #[error("this member has not applied entry {0} in time")]
    Behind(LogIndex),
    #[error("stopping")]
    Stopping,
}

impl Rebuild {
    pub(super) fn new(
        replica: &Arc<Replica>,
        quarantine: &Arc<Quarantine>,
        checkpoints: Checkpoints,
        rebuilder: Rebuilder<State>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            quarantine: quarantine.clone(),
            checkpoints,
            rebuilder,
        }
    }

    pub(super) async fn run(&self) {
        let mut version = self.replica.reader.agreed_version();
        loop {
            // Before the check, so that an alarm raised right after it still wakes this task.
            version.mark_unchanged();
            if self
                .replica
                .reader
                .agreed()
                .alarms
                .quarantines(self.replica.config.id)
            {
                tracing::error!(
                    "this member's data differs from the majority's; rejecting requests until it is rebuilt"
                );
                if !self.rebuild_until_done().await {
                    return;
                }
                continue;
            }

            tokio::select! {
                biased;
                () = self.replica.stop.cancelled() => return,
                changed = version.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Returns false when the member stops.
    async fn rebuild_until_done(&self) -> bool {
        loop {
            match self.rebuild().await {
                Ok(()) => break,
                Err(error) => tracing::warn!(
                    error = error.to_string(),
                    "cannot rebuild this member yet, retrying"
                ),
            }
            if !self.replica.pause(REBUILD_PAUSE).await {
                return false;
            }
        }

        while !self.quarantine.set(self.replica.config.id, false).await {
            if !self.replica.pause(REBUILD_PAUSE).await {
                return false;
            }
        }
        tracing::info!("this member is rebuilt and serves requests again");
        true
    }

    async fn rebuild(&self) -> Result<(), AttemptError> {
        let leader = self.replica.leader().ok_or(AttemptError::NoLeader)?;
        if leader.is_self {
            // The state must come from another member, and a corrupt one must not lead.
            transfer_leadership(&self.replica, None).await?;
            return Err(AttemptError::WasLeader);
        }

        let client = self
            .replica
            .client(leader.member, Lane::Bulk)
            .ok_or(AttemptError::NoAddress)?;
        let fetched = tokio::select! {
            biased;
            fetched = fetch(&client, &self.checkpoints, &self.replica.metrics.snapshots, true) => fetched,
            () = self.replica.stop.cancelled() => return Err(AttemptError::Stopping),
        };
        let (dir, upto) = fetched?;

        // The copy is brought up to date from this member's log, so it must not be ahead.
        let mut progress = self.replica.progress.clone();
        let reached = progress.wait_for(|progress| progress.next > upto.0);
        let deadline = Instant::now() + REBUILD_CATCH_UP_TIMEOUT;
        timeout_at(deadline, reached)
            .await
            .map_err(|_| AttemptError::Behind(upto))?
            .map_err(|_| AttemptError::Stopping)?;

        let applied = self
            .rebuilder
            .rebuild(self.replica.log.clone(), dir, upto)
            .await?;
        tracing::info!(member = %leader.member, copied = %upto, %applied, "replaced the state with the leader's");
        Ok(())
    }
}
