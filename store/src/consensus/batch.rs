//! Applies a batch of log entries: one write of the state, followed by the replies.
//!
//! A batch starts on the store's thread. From the first entry that would hold up heartbeats there,
//! the rest of it runs on another thread.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use openraft::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::StateMachine;
use super::requests::{self, Origin, Requests};
use super::state_machine::{Progress, encode_membership};
use super::types::{Answer, CommandBytes, LogId, StoredMembership, Types};
use crate::codec;
use crate::command::{Command, Reply};
use crate::ids::LogIndex;
use crate::io::clock::Stopwatch;
use crate::io::offload::blocking;
use crate::limits::INLINE_MESSAGE_BYTES;
use crate::metrics::ApplyMetrics;
use crate::mvcc::cost::{Budget, Heavy};
use crate::state::{Applied, Context};

/// The state, and everybody who learns of what is applied to it.
pub(super) struct Applier<M> {
    pub(super) state: Arc<Mutex<M>>,
    pub(super) progress: watch::Sender<Progress>,
    pub(super) requests: Arc<Requests>,
    pub(super) metrics: Arc<ApplyMetrics>,
    /// A command that takes longer than this to apply is logged.
    pub(super) warn_apply: Duration,
}

/// Raft's position after a batch.
pub(super) struct Reached {
    pub(super) last: Option<LogId>,
    /// The encoded membership in force.
    pub(super) membership: Bytes,
    /// The decoded membership, if the batch has changed it.
    pub(super) changed: Option<StoredMembership>,
}

struct Batch {
    entries: VecDeque<EntryResponder<Types>>,
    answers: Vec<(ApplyResponder<Types>, Answer)>,
    completed: Vec<(Origin, Reply)>,
    reached: Reached,
}

impl<M: StateMachine> Applier<M> {
    /// Applies and writes `entries`, which follow `reached`, and then sends the replies.
    pub(super) async fn apply(
        &self,
        entries: VecDeque<EntryResponder<Types>>,
        reached: Reached,
    ) -> io::Result<Reached> {
        let answers = Vec::with_capacity(entries.len());
        let mut batch = Batch {
            entries,
            answers,
            completed: Vec::new(),
            reached,
        };

        self.stage(&mut batch, Some(Budget::BATCH))?;
        if batch.entries.is_empty() {
            return Ok(self.commit(batch));
        }

        // The next entry is too heavy for this thread, on which heartbeats and reads wait.
        let applier = Self {
            state: self.state.clone(),
            progress: self.progress.clone(),
            requests: self.requests.clone(),
            metrics: self.metrics.clone(),
            warn_apply: self.warn_apply,
        };
        blocking(move || {
            applier
                .stage(&mut batch, None)
                .map(|()| applier.commit(batch))
        })
        .await
    }

    /// Applies entries, up to the first that exceeds `budget`.
    fn stage(&self, batch: &mut Batch, mut budget: Option<Budget>) -> io::Result<()> {
        let mut state = self.state.lock();
        let mut watch = Stopwatch::start();
        // An entry stays queued until it is applied, so that a heavy one is left for the other
        // thread.
        while let Some((entry, responder)) = batch.entries.front() {
            let log_id = entry.log_id;
            let mut answer = Answer(None);
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(bytes) => {
                    let Ok((origin, context, command)) =
                        decode(&*state, log_id, bytes, budget.as_mut())?
                    else {
                        return Ok(());
                    };
                    let reply = state.apply(&context, &command);
                    self.metrics
                        .note(&command, reply.is_ok(), watch.lap(), self.warn_apply);
                    // A proposal that this member has forwarded has no responder here.
                    if responder.is_none() && self.requests.is_mine(origin) {
                        batch.completed.push((origin, reply));
                    } else {
                        answer = Answer(Some(reply));
                    }
                }
                EntryPayload::Membership(membership) => {
                    state.adopt_members(membership);
                    let stored = StoredMembership::new(Some(log_id), membership.clone());
                    batch.reached.membership = encode_membership(&stored);
                    batch.reached.changed = Some(stored);
                }
            }

            batch.reached.last = Some(log_id);
            let responder = batch
                .entries
                .pop_front()
                .and_then(|(_, responder)| responder);
            batch
                .answers
                .extend(responder.map(|responder| (responder, answer)));
        }
        Ok(())
    }

    /// Writes the staged entries, and sends their replies.
    fn commit(&self, batch: Batch) -> Reached {
        let Batch {
            entries,
            answers,
            completed,
            reached,
        } = batch;
        assert!(
            entries.is_empty(),
            "a batch is committed only when all its entries are applied"
        );

        // This is the encoding of `Mark`, made without encoding the membership again.
        let mut consensus = BytesMut::from(&codec::encode(&reached.last)[..]);
        consensus.extend_from_slice(&reached.membership);
        let index = LogIndex(reached.last.map_or(0, |id| id.index));
        self.state.lock().commit(Applied {
            index,
            consensus: consensus.freeze(),
        });

        // Only now may a client learn of its write: its next read must see it.
        for (origin, reply) in completed {
            self.requests.complete(origin, reply);
        }
        self.progress.send_replace(Progress::at(reached.last));
        for (responder, answer) in answers {
            responder.send(answer);
        }
        reached
    }
}

/// Decodes an entry, unless that or applying it would exceed `budget`.
fn decode<M: StateMachine>(
    state: &M,
    id: LogId,
    CommandBytes(bytes): &CommandBytes,
    budget: Option<&mut Budget>,
) -> io::Result<Result<(Origin, Context, Command), Heavy>> {
    if budget.is_some() && bytes.len() > INLINE_MESSAGE_BYTES {
        return Ok(Err(Heavy));
    }

    let unreadable = |error| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("log entry {id}: {error}"),
        )
    };
    let (origin, caller, command) = requests::decode(bytes.clone()).map_err(unreadable)?;

    let context = Context {
        index: LogIndex(id.index),
        caller,
    };
    let charged = budget.map_or(Ok(()), |budget| state.charge(&context, &command, budget));
    Ok(charged.map(|()| (origin, context, command)))
}
