//! Replaces a corrupt state while Raft keeps running.
//!
//! The new state is another member's copy plus a replay of this member's log, up to exactly the
//! entry that was applied before. Apply pauses meanwhile. Log, vote and Raft's applied index stay
//! as they are, so Raft does not notice.

use std::io;
use std::sync::Arc;

use openraft::EntryPayload;
use parking_lot::Mutex;

use super::log_store::from_wal;
use super::state_machine::{Mark, encode_membership};
use super::types::{CommandBytes, Entry, StoredMembership};
use super::{StateMachine, Storage, requests};
use crate::codec;
use crate::ids::LogIndex;
use crate::io::checkpoint::CheckpointDir;
use crate::io::offload::blocking;
use crate::limits::LOG_READ_BYTES_MAX;
use crate::state::{Applied, Context};
use crate::wal::WalReader;

/// Held shared to apply or flush, exclusively to rebuild.
pub(super) type ApplyLock = Arc<tokio::sync::RwLock<()>>;

/// Access to the state machine's state, to replace it.
#[derive(Clone)]
pub struct Rebuilder<M> {
    pub(super) state: Arc<Mutex<M>>,
    pub(super) apply_lock: ApplyLock,
}

impl<M: StateMachine> Rebuilder<M> {
    /// Installs the copy in `dir`, which ends at the already applied entry `upto`, and replays the
    /// log after it.
    ///
    /// # Errors
    /// When the copy cannot be installed, or the log no longer reaches back to it. The state is
    /// unchanged then.
    pub async fn rebuild(
        &self,
        log: WalReader,
        dir: CheckpointDir,
        upto: LogIndex,
    ) -> io::Result<LogIndex> {
        let _exclusive = self.apply_lock.write().await;
        let state = self.state.clone();
        blocking(move || replace(&mut *state.lock(), &log, &dir, upto)).await
    }
}

fn replace<M: StateMachine>(
    state: &mut M,
    log: &WalReader,
    dir: &CheckpointDir,
    upto: LogIndex,
) -> io::Result<LogIndex> {
    let target = state.applied().clone();
    let (purged, _) = log.bounds();
    if target.index < upto || purged.is_some_and(|purged| purged.index > upto.0) {
        return Err(io::Error::other(
            "the copy does not match this member's log",
        ));
    }

    state.install(dir.path())?;
    // The state is now older than Raft's applied index: a failure from here on is fatal.
    let caught_up = catch_up(state, log, &target).and_then(|()| state.storage().flush());
    match caught_up {
        Ok(applied) if applied == target => Ok(target.index),
        Ok(applied) => {
            let is = applied.index;
            let was = target.index;
            crate::io::abort(&format!(
                "the rebuilt state ends at entry {is} instead of {was}; stopping the process"
            ))
        }
        Err(error) => crate::io::abort(&format!(
            "cannot replay the log up to entry {} on the rebuilt state: {error}; stopping the process",
            target.index
        )),
    }
}

/// Replays the log from the state's position up to `target`.
fn catch_up<M: StateMachine>(state: &mut M, log: &WalReader, target: &Applied) -> io::Result<()> {
    let mark = Mark::decode(state.applied())?;
    let mut membership = mark.membership;
    let mut next = mark.last.map_or(0, |id| id.index + 1);

    while next <= target.index.0 {
        let entries = log.read(next, target.index.0 + 1, LOG_READ_BYTES_MAX)?;
        let mut last = None;
        for entry in entries {
            let Entry { log_id, payload } = from_wal(entry)?;
            match payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(CommandBytes(bytes)) => {
                    let (_, caller, command) = requests::decode(bytes).map_err(io::Error::other)?;
                    // The proposer got its reply when the entry was applied the first time.
                    let _ = state.apply(
                        &Context {
                            index: LogIndex(log_id.index),
                            caller,
                        },
                        &command,
                    );
                }
                EntryPayload::Membership(changed) => {
                    state.adopt_members(&changed);
                    membership = StoredMembership::new(Some(log_id), changed);
                }
            }
            last = Some(log_id);
        }

        // An empty read would repeat for ever.
        let last = last.ok_or_else(|| io::Error::other(format!("the log has no entry {next}")))?;
        next = last.index + 1;
        let mut consensus = codec::encode(&Some(last));
        consensus.extend_from_slice(&encode_membership(&membership));
        state.commit(Applied {
            index: LogIndex(last.index),
            consensus: consensus.into(),
        });
    }
    Ok(())
}
