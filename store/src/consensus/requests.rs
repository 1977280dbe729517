//! Pending proposals of this member, completed when their entry is applied here.
//!
//! Every entry starts with the proposing member and its request number, followed by the [`Caller`]
//! if authentication is enabled. The proposer takes the reply from its own state machine, so a
//! proposal survives the leader it was sent to: if its entry is committed, it completes; if an
//! entry of a later leader is applied first, it is lost and can be retried safely. To a client, a
//! change of leader is a pause, never an unknown outcome.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::types::{CommandBytes, LeaderId};
use crate::auth::Caller;
use crate::command::{Command, DecodeError, Reply, Subject};
use crate::ids::MemberId;

const HEADER: usize = 16;

/// The proposing member and its request number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub member: MemberId,
    pub number: u64,
}

/// This member's pending proposals.
#[derive(Debug)]
pub struct Requests {
    member: MemberId,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    next: u64,
    waiting: HashMap<u64, Pending>,
}

#[derive(Debug)]
struct Pending {
    reply: oneshot::Sender<Reply>,
    /// The only leadership that may append the entry, or `None` before the proposal is sent.
    leader: Option<LeaderId>,
}

impl Requests {
    /// Numbers requests from `start`, which must differ between restarts: entries of an earlier run
    /// may be applied in this one.
    pub fn new(member: MemberId, start: u64) -> Arc<Self> {
        Arc::new(Self {
            member,
            state: Mutex::new(State {
                next: start,
                waiting: HashMap::new(),
            }),
        })
    }

    /// Registers a proposal of `command` by `caller`.
    #[must_use]
    pub fn register(self: &Arc<Self>, caller: &Caller, command: &Command) -> Request {
        let (sender, reply) = oneshot::channel();
        let number = {
            let mut state = self.state.lock();
            // The first number is random, and may be near the end of the range.
            state.next = state.next.wrapping_add(1);
            let number = state.next;
            let replaced = state.waiting.insert(
                number,
                Pending {
                    reply: sender,
                    leader: None,
                },
            );
            assert!(
                replaced.is_none(),
                "pending proposals have distinct numbers"
            );
            number
        };

        let body = command.encode();
        let mut bytes = BytesMut::with_capacity(HEADER + caller.encoded_len() + body.len());
        bytes.put_u64_le(self.member.0);
        bytes.put_u64_le(number);
        caller.encode(&mut bytes);
        bytes.extend_from_slice(&body);
        Request {
            bytes: bytes.freeze(),
            number,
            reply,
            requests: self.clone(),
        }
    }

    /// The number of the newest proposal.
    pub(crate) fn newest(&self) -> u64 {
        self.state.lock().next
    }

    /// Whether this member proposed it.
    pub fn is_mine(&self, origin: Origin) -> bool {
        origin.member == self.member
    }

    /// Delivers the reply of an applied entry.
    pub fn complete(&self, origin: Origin, reply: Reply) {
        let waiting = self.state.lock().waiting.remove(&origin.number);
        if let Some(waiting) = waiting {
            // The request may just have timed out.
            let _ = waiting.reply.send(reply);
        }
    }

    /// Fails the pending proposals whose entries an installed snapshot may contain, without the
    /// replies. The snapshot ends with an entry of `last`, so it has none of a later leadership.
    pub(crate) fn fail_up_to(&self, last: LeaderId) {
        let is_beyond = |pending: &Pending| pending.leader.is_none_or(|leader| leader > last);
        self.state.lock().waiting.retain(|_, it| is_beyond(it));
    }

    /// Fails all pending proposals.
    pub fn fail_all(&self) {
        self.state.lock().waiting.clear();
    }
}

/// Decodes an entry's payload.
///
/// # Errors
/// When the command does not decode.
pub fn decode(mut bytes: Bytes) -> Result<(Origin, Caller, Command), DecodeError> {
    let origin = origin(&bytes).ok_or(DecodeError::Empty)?;
    bytes.advance(HEADER);

    let caller = Caller::decode(&mut bytes).ok_or(DecodeError::Caller)?;
    Ok((origin, caller, Command::decode(bytes)?))
}

/// Who has proposed an entry's payload; `None` if it is truncated.
pub(crate) fn origin(payload: &[u8]) -> Option<Origin> {
    let mut header = payload.get(..HEADER)?;
    Some(Origin {
        member: MemberId(header.get_u64_le()),
        number: header.get_u64_le(),
    })
}

/// What an entry's payload is about, without the cost of decoding it.
pub(crate) fn subject(payload: &[u8]) -> Subject {
    let command = payload.get(HEADER..).and_then(Caller::skip);
    command.map_or(Subject::Other, Subject::of)
}

/// A pending proposal; dropping it abandons the reply, not the entry.
#[derive(Debug)]
pub struct Request {
    bytes: Bytes,
    number: u64,
    /// Receives the reply when the entry is applied here; closed if the outcome cannot be known any
    /// more.
    pub reply: oneshot::Receiver<Reply>,
    requests: Arc<Requests>,
}

impl Request {
    /// Notes the leadership to which the proposal goes. Call this before it is sent.
    pub(crate) fn address_to(&self, leader: LeaderId) {
        if let Some(pending) = self.requests.state.lock().waiting.get_mut(&self.number) {
            pending.leader = Some(leader);
        }
    }

    /// The payload for the log entry.
    pub fn bytes(&self) -> CommandBytes {
        CommandBytes(self.bytes.clone())
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.requests.state.lock().waiting.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_api::etcdserverpb as pb;

    use super::*;
    use crate::auth::AuthCommand;
    use crate::command::Response;
    use crate::ids::LeaseId;

    #[test]
    fn the_subject_of_an_entry_is_found_behind_any_caller() {
        let alice = Caller::User {
            name: "alice".into(),
            revision: 3,
        };
        let grant = pb::LeaseGrantRequest { id: 7, ttl: 5 };
        let subjects = [
            (Command::LeaseGrant(grant), Subject::Grant(LeaseId(7))),
            (Command::Auth(AuthCommand::Enable), Subject::Auth),
            (
                Command::Auth(AuthCommand::AssignToken(Default::default())),
                Subject::Other,
            ),
            (Command::Put(pb::PutRequest::default()), Subject::Other),
        ];

        let requests = Requests::new(MemberId(1), 0);
        for caller in [Caller::Anonymous, Caller::Internal, alice] {
            for (command, expected) in &subjects {
                let payload = requests.register(&caller, command).bytes();
                assert_eq!(subject(&payload.0), *expected, "{caller:?} {command:?}");
            }
        }
    }

    #[test]
    fn a_request_is_completed_only_by_its_own_entry() {
        let requests = Requests::new(MemberId(7), 100);
        let command = Command::Put(pb::PutRequest {
            key: Bytes::from_static(b"k"),
            ..Default::default()
        });
        let alice = Caller::User {
            name: "alice".into(),
            revision: 3,
        };
        let mut first = requests.register(&Caller::Anonymous, &command);
        let mut second = requests.register(&alice, &command);
        let (origin, caller, decoded) = decode(second.bytes().0).unwrap();
        assert_eq!((caller, decoded), (alice, command));
        assert!(requests.is_mine(origin));

        requests.complete(origin, Ok(Response::PublishMember));
        assert_eq!(second.reply.try_recv(), Ok(Ok(Response::PublishMember)));
        assert_eq!(
            first.reply.try_recv(),
            Err(oneshot::error::TryRecvError::Empty)
        );

        requests.fail_all();
        assert_eq!(
            first.reply.try_recv(),
            Err(oneshot::error::TryRecvError::Closed)
        );
    }

    #[test]
    fn a_snapshot_fails_only_the_proposals_that_it_may_contain() {
        let requests = Requests::new(MemberId(7), 0);
        let command = Command::Put(pb::PutRequest::default());
        let leader = |term| LeaderId {
            term,
            node_id: MemberId(1),
        };
        let mut pending = [Some(2), Some(3), Some(4), None].map(|term| {
            let request = requests.register(&Caller::Anonymous, &command);
            term.inspect(|term| request.address_to(leader(*term)));
            request
        });

        requests.fail_up_to(leader(3));

        let has_failed = pending
            .each_mut()
            .map(|it| it.reply.try_recv() == Err(oneshot::error::TryRecvError::Closed));
        assert_eq!(has_failed, [true, true, false, false]);
    }
}
