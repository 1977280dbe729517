//! A follower's proposal on its way to the leader, from both ends.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::FutureExt as _;

use super::{Attempt, Proposer};
use crate::consensus::raft::Outcome;
use crate::consensus::requests::{self, Request};
use crate::consensus::types::{CommandBytes, LeaderId};
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::io::time::Instant;
use crate::member::intake::Permit;
use crate::member::refusal::Refusal;
use crate::member::replica::{Leader, Replica, until};
use crate::transport::{Deferred, Kind, Lane, PeerError};

/// The leader's answers to a forwarded proposal that was not applied. For one that was, it sends
/// none: the proposer gets the reply from its own state machine.
const REJECTED: &[u8] = &[1];
const UNKNOWN: &[u8] = &[2];
const OVERLOADED: &[u8] = &[3];

impl Proposer {
    /// The write occupies the link even if its client gives up, so it keeps its permit then.
    pub(super) async fn forward(
        &self,
        leader: Leader,
        mut request: Request,
        permit: Permit,
        deadline: Instant,
    ) -> (Attempt, Request) {
        let replica = self.replica.clone();
        let forwarded = async move {
            let attempt = send(&replica, leader, &mut request, deadline).await;
            match attempt {
                Attempt::Answered(_) => permit.committed(),
                // Otherwise the next write would follow at once, and fill the link in vain.
                Attempt::Overloaded => permit.linger(&replica),
                Attempt::Unknown if Instant::now() >= deadline => permit.linger(&replica),
                Attempt::Rejected | Attempt::Unknown | Attempt::Abandoned(_) => {}
            }
            (attempt, request)
        };
        self.replica.tasks.spawner().finish(forwarded).await
    }

    /// Proposes a command that another member has forwarded. `deferred` reports a failure.
    pub(in crate::member) fn propose_for(
        self: &Arc<Self>,
        body: Bytes,
        deferred: Deferred,
    ) -> Result<(), Refusal> {
        let truncated = || Refusal::Malformed("truncated proposal");
        let (leader, command) = decode_forward(body).ok_or_else(truncated)?;
        let origin = requests::origin(&command.0).ok_or_else(truncated)?;

        let proposer = self.clone();
        let proposed = async move {
            let answer = move |answer| deferred.answer(Ok(Bytes::from_static(answer)));
            let Ok(permit) = proposer.intake.enter(command.0.len()).await else {
                return answer(OVERLOADED);
            };
            // After the wait, so that no recall waits for it.
            let Some(in_flight) = proposer.recalls.admit(origin) else {
                return answer(REJECTED);
            };
            let Some(held) = proposer.admit(leader, &command, permit) else {
                return answer(REJECTED);
            };

            let done = move |outcome| {
                held.release(&outcome);
                drop(in_flight);
                match outcome {
                    Outcome::Applied(_) => {}
                    Outcome::Rejected => answer(REJECTED),
                    Outcome::Unknown => answer(UNKNOWN),
                }
            };
            proposer.replica.raft.propose(leader, command, done).await;
        };

        // One that has to wait gets a task, because the connection must go on answering probes.
        self.replica.tasks.spawner().finish(proposed).now_or_never();
        Ok(())
    }
}

/// Sends the proposal to the leader and waits until its entry is applied here.
async fn send(
    replica: &Replica,
    leader: Leader,
    request: &mut Request,
    deadline: Instant,
) -> Attempt {
    let Some(client) = replica.client(leader.member, Lane::Bulk) else {
        return Attempt::Rejected;
    };
    let body = encode_forward(leader.id, &request.bytes());

    tokio::select! {
        biased;
        reply = &mut request.reply => match reply {
            Ok(reply) => Attempt::Answered(reply),
            Err(_) => Attempt::Abandoned(StoreError::TimeoutLeaderFailure),
        },
        called = client.call(Kind::Propose, body, until(deadline)) => match called {
            Ok(answer) if answer == REJECTED => Attempt::Rejected,
            Ok(answer) if answer == OVERLOADED => Attempt::Overloaded,
            Ok(_) => Attempt::Unknown,
            Err(PeerError::NotSent(_)) => Attempt::Rejected,
            Err(PeerError::Lost(_) | PeerError::Refused(_)) => Attempt::Unknown,
        },
        // A hung leader never responds and keeps the connection open, so also watch for a new one.
        () = replica.await_successor(leader) => Attempt::Unknown,
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_forwarded_proposal_never_change() {
        let leader = LeaderId {
            term: 7,
            node_id: MemberId(4),
        };
        let command = CommandBytes(Bytes::from_static(b"put"));

        let bytes = encode_forward(leader, &command);
        assert_eq!(bytes, b"\x07\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0put"[..]);
        assert_eq!([REJECTED, UNKNOWN, OVERLOADED], [[1], [2], [3]]);
    }
}
