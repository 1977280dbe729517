//! Proposes commands, here or through the leader, and retries only if that cannot apply them twice.
//!
//! An attempt has one of three results. *Answered*: the entry was applied. *Rejected*: it was never
//! appended and can be retried. *Unknown*: the leader died or was deposed meanwhile. Then the log
//! decides: either the entry is applied here after all, or an entry of a later leader is applied
//! first. In that case it is lost for good, because each attempt is valid for one leadership only,
//! and can be retried.
//!
//! Every proposal passes the leader's [`Proposer`], whoever has made it. So this is where the leader
//! learns which grants and changes of authentication are in its log, but not applied yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::deadlines::{Deadlines, Ticket};
use super::refusal::{Handled, Refusal};
use super::replica::{Leader, Replica, until};
use crate::auth::Caller;
use crate::command::{Command, Reply, Subject};
use crate::consensus::raft::Outcome;
use crate::consensus::requests::{self, Request, Requests};
use crate::consensus::types::{CommandBytes, LeaderId};
use crate::error::StoreError;
use crate::ids::{MemberId, Term};
use crate::io::clock::Stopwatch;
use crate::io::time::{Instant, sleep_until, timeout_at};
use crate::limits::PROPOSALS_MAX;
use crate::transport::{Deferred, Kind, Lane, PeerError};

enum Attempt {
    Answered(Reply),
    Rejected,
    Unknown,
}

impl From<Outcome> for Attempt {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Applied(reply) => Self::Answered(reply),
            Outcome::Rejected => Self::Rejected,
            Outcome::Unknown => Self::Unknown,
        }
    }
}

/// The leader's answers to a forwarded proposal that was not applied. For one that was, it sends
/// none: the proposer gets the reply from its own state machine.
const REJECTED: &[u8] = &[1];
const UNKNOWN: &[u8] = &[2];

/// Encodes a forwarded proposal, valid only for this leadership.
fn encode_forward(leader: LeaderId, command: &CommandBytes) -> Bytes {
    let mut body = BytesMut::with_capacity(16 + command.0.len());
    body.put_u64_le(leader.term);
    body.put_u64_le(leader.node_id.0);
    body.extend_from_slice(&command.0);
    body.freeze()
}

fn decode_forward(mut body: Bytes) -> Option<(LeaderId, CommandBytes)> {
    if body.len() < 16 {
        return None;
    }
    let leader = LeaderId {
        term: body.get_u64_le(),
        node_id: MemberId(body.get_u64_le()),
    };
    Some((leader, CommandBytes(body)))
}

/// Dropped once Raft has applied or discarded an entry, however long after its proposer's timeout.
type Guard = Box<dyn Send>;

/// Counts as a change of authentication in flight until it is dropped.
struct AuthChange(Arc<AtomicUsize>);

impl AuthChange {
    fn begin(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::AcqRel);
        Self(count.clone())
    }
}

impl Drop for AuthChange {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The leader's verdict on a command, before it is appended.
enum Admission {
    Admitted(Option<Guard>),
    /// The proposer tries again.
    Postponed,
}

pub(super) struct Proposer {
    replica: Arc<Replica>,
    requests: Arc<Requests>,
    deadlines: Arc<Deadlines>,
    auth_changes: Arc<AtomicUsize>,
}

impl Proposer {
    pub(super) fn new(
        replica: &Arc<Replica>,
        requests: Arc<Requests>,
        deadlines: &Arc<Deadlines>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            requests,
            deadlines: deadlines.clone(),
            auth_changes: Arc::default(),
        }
    }

    /// Proposes a command of this member's own, without a permission check.
    pub(super) async fn propose(&self, command: &Command) -> Reply {
        self.propose_as(&Caller::Internal, command).await
    }

    pub(super) async fn propose_as(&self, caller: &Caller, command: &Command) -> Reply {
        let since = Stopwatch::start();
        let reply = self.propose_until_known(caller, command).await;
        self.replica
            .metrics
            .requests
            .note(command.into(), reply.is_ok(), since.elapsed());
        reply
    }

    /// Proposes a decision of this member as leader in `term`. It is never forwarded or retried,
    /// because it may be wrong under a successor.
    pub(super) async fn propose_in(&self, term: Term, command: &Command) -> Reply {
        self.propose_decision(term, command, None).await
    }

    /// [`Proposer::propose_in`] for the revoke of an expired lease.
    pub(super) async fn propose_expiry(
        &self,
        term: Term,
        revoke: &Command,
        ticket: Ticket,
    ) -> Reply {
        self.propose_decision(term, revoke, Some(Box::new(ticket)))
            .await
    }

    async fn propose_decision(&self, term: Term, command: &Command, guard: Option<Guard>) -> Reply {
        let since = Stopwatch::start();
        let request = self.requests.register(&Caller::Internal, command);
        let leader = LeaderId {
            term: term.0,
            node_id: self.replica.config.id,
        };
        let reply = match self
            .append(leader, request.bytes(), guard, self.replica.deadline())
            .await
        {
            Attempt::Answered(reply) => reply,
            Attempt::Rejected => Err(StoreError::NotLeader),
            Attempt::Unknown => Err(StoreError::TimeoutLeaderFailure),
        };

        self.replica
            .metrics
            .requests
            .note(command.into(), reply.is_ok(), since.elapsed());
        reply
    }

    async fn propose_until_known(&self, caller: &Caller, command: &Command) -> Reply {
        // Shed load before the command is encoded and queued.
        if self.requests.waiting() >= PROPOSALS_MAX {
            return Err(StoreError::TooManyRequests);
        }

        // One deadline and one request id cover all attempts.
        let deadline = self.replica.deadline();
        let mut request = self.requests.register(caller, command);
        loop {
            let Some(leader) = self.replica.leader() else {
                self.replica.wait_for_leader(None, deadline).await?;
                continue;
            };

            let attempt = match leader.is_self {
                true => {
                    self.propose_here(leader.id, request.bytes(), deadline)
                        .await
                }
                false => self.forward(leader, &mut request, deadline).await,
            };

            match attempt {
                Attempt::Answered(reply) => return reply,
                Attempt::Rejected => self.replica.wait_for_leader(Some(leader), deadline).await?,
                Attempt::Unknown if planted!(UnknownWriteRetried) => {
                    self.replica.wait_for_leader(Some(leader), deadline).await?
                }
                Attempt::Unknown => {
                    // Without a reply, the entry is known to be lost, so the loop may propose it
                    // again.
                    if let Some(reply) = self.resolve(&mut request, leader.id, deadline).await {
                        return reply;
                    }
                }
            }
        }
    }

    async fn propose_here(
        &self,
        leader: LeaderId,
        command: CommandBytes,
        deadline: Instant,
    ) -> Attempt {
        match self.admit(leader, &command) {
            Admission::Admitted(guard) => self.append(leader, command, guard, deadline).await,
            Admission::Postponed => Attempt::Rejected,
        }
    }

    fn admit(&self, leader: LeaderId, command: &CommandBytes) -> Admission {
        let guard: Guard = match requests::subject(&command.0) {
            Subject::Grant(lease) => match self.deadlines.admit_grant(Term(leader.term), lease) {
                Some(ticket) => Box::new(ticket),
                None => return Admission::Postponed,
            },
            Subject::Auth => Box::new(AuthChange::begin(&self.auth_changes)),
            Subject::Other => return Admission::Admitted(None),
        };
        Admission::Admitted(Some(guard))
    }

    async fn append(
        &self,
        leader: LeaderId,
        command: CommandBytes,
        guard: Option<Guard>,
        deadline: Instant,
    ) -> Attempt {
        let raft = &self.replica.raft;
        let proposed = async {
            let Some(guard) = guard else {
                return raft.propose(leader, command).await;
            };

            let (sender, outcome) = oneshot::channel();
            let done = move |outcome| {
                drop(guard);
                // The proposer may have timed out.
                let _ = sender.send(outcome);
            };
            raft.propose_then(leader, command, done).await;
            Ok(outcome.await.unwrap_or(Outcome::Unknown))
        };

        match timeout_at(deadline, proposed).await {
            Ok(Ok(outcome)) => outcome.into(),
            Ok(Err(_)) => Attempt::Answered(Err(StoreError::Stopped)),
            Err(_) => Attempt::Answered(Err(StoreError::Timeout)),
        }
    }

    /// Proposes a command that another member has forwarded. No task waits for it here: `deferred`
    /// reports a failure.
    pub(super) async fn propose_for(&self, body: Bytes, deferred: Deferred) -> Option<Handled> {
        let Some((leader, command)) = decode_forward(body) else {
            return Some(Err(Refusal::Malformed("truncated proposal")));
        };

        let Admission::Admitted(guard) = self.admit(leader, &command) else {
            return Some(Ok(Bytes::from_static(REJECTED)));
        };

        let done = move |outcome| {
            drop(guard);
            match outcome {
                Outcome::Applied(_) => {}
                Outcome::Rejected => deferred.answer(Ok(Bytes::from_static(REJECTED))),
                Outcome::Unknown => deferred.answer(Ok(Bytes::from_static(UNKNOWN))),
            }
        };
        self.replica.raft.propose_then(leader, command, done).await;
        None
    }

    /// Sends the proposal to the leader and waits until its entry is applied here.
    async fn forward(&self, leader: Leader, request: &mut Request, deadline: Instant) -> Attempt {
        let Some(client) = self.replica.client(leader.member, Lane::Bulk) else {
            return Attempt::Rejected;
        };
        let body = encode_forward(leader.id, &request.bytes());

        tokio::select! {
            biased;
            reply = &mut request.reply => match reply {
                Ok(reply) => Attempt::Answered(reply),
                Err(_) => Attempt::Answered(Err(StoreError::TimeoutLeaderFailure)),
            },
            called = client.call(Kind::Propose, body, until(deadline)) => match called {
                Ok(answer) if answer == REJECTED => Attempt::Rejected,
                Ok(_) => Attempt::Unknown,
                Err(PeerError::NotSent(_)) => Attempt::Rejected,
                Err(PeerError::Lost(_) | PeerError::Refused(_)) => Attempt::Unknown,
            },
            // A hung leader never responds and keeps the connection open, so also watch for a new
            // one.
            () = self.replica.await_successor(leader) => Attempt::Unknown,
        }
    }

    /// Waits until the log decides the outcome of a proposal to `leader`: its reply, or `None` if
    /// it is lost.
    async fn resolve(
        &self,
        request: &mut Request,
        leader: LeaderId,
        deadline: Instant,
    ) -> Option<Reply> {
        let mut progress = self.replica.progress.clone();
        tokio::select! {
            biased;
            reply = &mut request.reply => Some(reply.unwrap_or(Err(StoreError::TimeoutLeaderFailure))),
            passed = progress.wait_for(|progress| progress.leader > Some(leader)) => match passed {
                // Requests are completed before `progress` is updated.
                Ok(_) => match request.reply.try_recv() {
                    Ok(reply) => Some(reply),
                    Err(TryRecvError::Empty) => None,
                    Err(TryRecvError::Closed) => Some(Err(StoreError::TimeoutLeaderFailure)),
                },
                Err(_) => Some(Err(StoreError::Stopped)),
            },
            () = sleep_until(deadline) => Some(Err(StoreError::TimeoutLeaderFailure)),
            () = self.replica.stop.cancelled() => Some(Err(StoreError::Stopped)),
        }
    }

    pub(super) fn is_auth_changing(&self) -> bool {
        self.auth_changes.load(Ordering::Acquire) > 0
    }

    /// Number of proposals in flight.
    pub(super) fn pending(&self) -> usize {
        self.requests.waiting()
    }
}
