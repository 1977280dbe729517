//! Proposes commands, here or through the leader, and retries only if that cannot apply them twice.
//!
//! An attempt has one of three results. *Answered*: the entry was applied. *Rejected*: it was never
//! appended and can be retried. *Unknown*: the leader died or was deposed, or the connection to it
//! broke. Then the log decides. Either the entry is applied here after all, or it is lost for good
//! and can be retried. It is lost if an entry of a later leader is applied first, because each
//! attempt is valid for one leadership only, or if it is still missing after a
//! [recall](super::recall).
//!
//! Every proposal passes the leader's [`Proposer`], whoever has made it. So this is where the leader
//! learns which grants and changes of authentication are in its log, but not applied yet. Before
//! each attempt, here and on the leader, a write needs a permit of the [`Intake`].

mod forward;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::deadlines::{Deadlines, Ticket};
use super::intake::{Intake, Permit};
use super::pending::Pending;
use super::recall::Recalls;
use super::replica::{Leader, Replica};
use crate::auth::Caller;
use crate::command::{Command, Reply, Response, Subject};
use crate::consensus::raft::Outcome;
use crate::consensus::requests::{self, Request, Requests};
use crate::consensus::types::{CommandBytes, LeaderId};
use crate::error::{StoreError, WriteError};
use crate::ids::Term;
use crate::io::clock::Stopwatch;
use crate::io::time::{Instant, sleep_until, timeout_at};
use crate::limits::PEER_BYTES_PER_SECOND_MIN;

/// A [`Reply`] whose error says whether the command may still take effect.
pub(crate) type Proposed = Result<Response, WriteError>;

enum Attempt {
    Answered(Reply),
    Rejected,
    /// The leader has refused it, because it could not commit in time.
    Overloaded,
    Unknown,
    /// The outcome is unknown, and there is no time or no way left to find it out.
    Abandoned(StoreError),
}

/// What the log says of an attempt whose outcome was unknown.
enum Resolution {
    Applied(Reply),
    Lost,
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

/// How long the slowest link needs for a command: to the leader, and from there to two followers.
fn crossing_time(bytes: usize) -> Duration {
    Duration::from_millis(3 * bytes as u64 * 1000 / PEER_BYTES_PER_SECOND_MIN)
}

type Guard = Box<dyn Send>;

/// Held until Raft has applied or discarded an entry, however long after its proposer's timeout.
struct Held {
    guard: Option<Guard>,
    permit: Option<Permit>,
}

impl Held {
    fn release(self, outcome: &Outcome) {
        drop(self.guard);
        if let (Some(permit), Outcome::Applied(_)) = (self.permit, outcome) {
            permit.committed();
        }
    }
}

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

pub(super) struct Proposer {
    replica: Arc<Replica>,
    requests: Arc<Requests>,
    recalls: Arc<Recalls>,
    deadlines: Arc<Deadlines>,
    auth_changes: Arc<AtomicUsize>,
    pending: Pending,
    intake: Intake,
}

impl Proposer {
    pub(super) fn new(
        replica: &Arc<Replica>,
        requests: Arc<Requests>,
        recalls: &Arc<Recalls>,
        deadlines: &Arc<Deadlines>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            requests,
            recalls: recalls.clone(),
            deadlines: deadlines.clone(),
            auth_changes: Arc::default(),
            pending: Pending::default(),
            intake: Intake::new(replica),
        }
    }

    /// Proposes a command of this member's own, without a permission check.
    pub(super) async fn propose(&self, command: &Command) -> Reply {
        let proposed = self.propose_as(&Caller::Internal, command).await;
        proposed.map_err(WriteError::into_cause)
    }

    pub(super) async fn propose_as(&self, caller: &Caller, command: &Command) -> Proposed {
        let since = Stopwatch::start();
        let reply = self.propose_until_known(caller, command).await;
        self.replica
            .metrics
            .requests
            .note(command.into(), reply.is_ok(), since.elapsed());
        reply
    }

    /// Proposes a decision of this member as leader in `term`. It is never forwarded or retried,
    /// because it may be wrong under a successor. Nor does it wait for a permit, because leases must
    /// expire under any load.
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
        let held = Held {
            guard,
            permit: None,
        };
        let reply = match self
            .append(leader, request.bytes(), held, self.replica.deadline())
            .await
        {
            Attempt::Answered(reply) => reply,
            Attempt::Rejected => Err(StoreError::NotLeader),
            Attempt::Overloaded => Err(StoreError::TooManyRequests),
            Attempt::Unknown => Err(StoreError::TimeoutLeaderFailure),
            Attempt::Abandoned(error) => Err(error),
        };

        self.replica
            .metrics
            .requests
            .note(command.into(), reply.is_ok(), since.elapsed());
        reply
    }

    async fn propose_until_known(&self, caller: &Caller, command: &Command) -> Proposed {
        let bytes = caller.encoded_len() + command.encoded_len();
        let _counted = self.pending.add(bytes).map_err(WriteError::NotApplied)?;

        // One deadline covers all attempts. An attempt that is under way may last longer, or a
        // large write could never succeed over a slow link.
        let deadline = self.replica.deadline();
        let attempt_deadline = deadline + crossing_time(bytes);
        loop {
            if self.replica.leader().is_none() {
                self.wait_to_retry(None, deadline).await?;
                continue;
            }
            let permit = timeout_at(deadline, self.intake.enter(bytes)).await;
            let permit = permit.unwrap_or(Err(StoreError::Timeout));
            let permit = permit.map_err(WriteError::NotApplied)?;
            let Some(leader) = self.replica.leader() else {
                continue;
            };

            // Each attempt needs a new number, because the last one may have been recalled.
            let request = self.requests.register(caller, command);
            request.address_to(leader.id);
            let (attempt, mut request) = self
                .attempt(leader, request, permit, attempt_deadline)
                .await;

            match attempt {
                Attempt::Answered(reply) => return reply.map_err(WriteError::NotApplied),
                Attempt::Abandoned(error) => return Err(WriteError::Unknown(error)),
                Attempt::Overloaded => {
                    return Err(WriteError::NotApplied(StoreError::TooManyRequests));
                }
                Attempt::Rejected => self.wait_to_retry(Some(leader), deadline).await?,
                Attempt::Unknown if planted!(UnknownWriteRetried) => {
                    self.wait_to_retry(Some(leader), deadline).await?
                }
                Attempt::Unknown => match self
                    .resolve(&mut request, leader.id, attempt_deadline)
                    .await
                {
                    Ok(Resolution::Applied(reply)) => return reply.map_err(WriteError::NotApplied),
                    Ok(Resolution::Lost) => {}
                    Err(error) => return Err(WriteError::Unknown(error)),
                },
            }
        }
    }

    /// Pauses while no attempt is under way, so that a timeout leaves nothing in doubt.
    async fn wait_to_retry(
        &self,
        tried: Option<Leader>,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        let waited = self.replica.wait_for_leader(tried, deadline).await;
        waited.map_err(WriteError::NotApplied)
    }

    async fn attempt(
        &self,
        leader: Leader,
        request: Request,
        permit: Permit,
        deadline: Instant,
    ) -> (Attempt, Request) {
        if leader.is_self {
            let attempt = match self.admit(leader.id, &request.bytes(), permit) {
                Some(held) => {
                    self.append(leader.id, request.bytes(), held, deadline)
                        .await
                }
                None => Attempt::Rejected,
            };
            return (attempt, request);
        }
        self.forward(leader, request, permit, deadline).await
    }

    /// The leader's verdict on a command, before it is appended. After `None`, the proposer tries
    /// again.
    fn admit(&self, leader: LeaderId, command: &CommandBytes, permit: Permit) -> Option<Held> {
        let guard: Option<Guard> = match requests::subject(&command.0) {
            Subject::Grant(lease) => {
                let ticket = self.deadlines.admit_grant(Term(leader.term), lease)?;
                Some(Box::new(ticket))
            }
            Subject::Auth => Some(Box::new(AuthChange::begin(&self.auth_changes))),
            Subject::Other => None,
        };
        Some(Held {
            guard,
            permit: Some(permit),
        })
    }

    async fn append(
        &self,
        leader: LeaderId,
        command: CommandBytes,
        held: Held,
        deadline: Instant,
    ) -> Attempt {
        let (sender, outcome) = oneshot::channel();
        let done = move |outcome| {
            held.release(&outcome);
            // The proposer may have timed out.
            let _ = sender.send(outcome);
        };
        let proposed = async {
            self.replica.raft.propose(leader, command, done).await;
            outcome.await.unwrap_or(Outcome::Unknown)
        };

        match timeout_at(deadline, proposed).await {
            Ok(outcome) => outcome.into(),
            Err(_) => Attempt::Abandoned(StoreError::Timeout),
        }
    }

    /// Waits until the log decides the outcome of a proposal to `leader`.
    ///
    /// # Errors
    /// When the outcome stays unknown.
    async fn resolve(
        &self,
        request: &mut Request,
        leader: LeaderId,
        deadline: Instant,
    ) -> Result<Resolution, StoreError> {
        let mut progress = self.replica.progress.clone();
        let superseded = async {
            let passed = progress.wait_for(|progress| progress.leader > Some(leader));
            passed.await.map(drop).map_err(|_| StoreError::Stopped)
        };

        tokio::select! {
            biased;
            reply = &mut request.reply => {
                return reply.map(Resolution::Applied).map_err(|_| StoreError::TimeoutLeaderFailure);
            }
            superseded = superseded => superseded?,
            // Boxed, so that the future of every write stays small.
            () = Box::pin(self.recalls.recall(leader)) => {}
            () = sleep_until(deadline) => return Err(StoreError::TimeoutLeaderFailure),
            () = self.replica.stop.cancelled() => return Err(StoreError::Stopped),
        }

        // Requests are completed before `progress` is updated, on which a recall waits too.
        match request.reply.try_recv() {
            Ok(reply) => Ok(Resolution::Applied(reply)),
            Err(TryRecvError::Empty) => Ok(Resolution::Lost),
            Err(TryRecvError::Closed) => Err(StoreError::TimeoutLeaderFailure),
        }
    }

    pub(super) fn is_auth_changing(&self) -> bool {
        self.auth_changes.load(Ordering::Acquire) > 0
    }

    /// Number of proposals in flight.
    pub(super) fn pending(&self) -> usize {
        self.pending.count()
    }
}
