//! Binds openraft's type parameters and gives the resulting types short names.

use std::fmt;

use bytes::Bytes;
use openraft::vote::RaftLeaderId;
use openraft::{OptionalSend, RaftTypeConfig, alias};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use super::messages::{
    AppendEntriesResponse, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use super::responder::Replier;
use super::runtime::Runtime;
use super::wire;
pub use crate::cluster::Address;
use crate::command::Reply;
use crate::ids::MemberId;
use crate::wal_format::EntryId;

/// openraft's type parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

impl RaftTypeConfig for Types {
    type D = CommandBytes;
    type R = Answer;
    type NodeId = MemberId;
    type Node = Address;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, MemberId>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = MembershipChange;
    type Payload = openraft::EntryPayload<CommandBytes, Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T: OptionalSend + 'static> = Replier<T>;
    type Batch<T: OptionalSend + 'static> = openraft::impls::InlineBatch<T>;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub type LogId = alias::LogIdOf<Types>;
pub type Vote = alias::VoteOf<Types>;
pub type LeaderId = alias::LeaderIdOf<Types>;
pub type Entry = alias::EntryOf<Types>;
pub type Payload = alias::PayloadOf<Types>;
pub type Membership = openraft::Membership<MemberId, Address>;
pub type MembershipChange = openraft::ChangeMembers<MemberId, Address>;
pub type StoredMembership = alias::StoredMembershipOf<Types>;
pub type SnapshotMeta = alias::SnapshotMetaOf<Types>;
pub type AppendEntriesRequest = openraft::raft::AppendEntriesRequest<Types>;

/// An encoded command, opaque to the log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CommandBytes(pub Bytes);

impl fmt::Debug for CommandBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for CommandBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The reply of an applied entry; `None` for entries without a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer(pub Option<Reply>);

// Required by openraft. On the network, replies are encoded by `wire`.
impl Serialize for Answer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0
            .as_ref()
            .map(wire::encode_reply)
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Answer {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Option::<Bytes>::deserialize(deserializer)?;
        let reply = bytes
            .map(wire::decode_reply)
            .transpose()
            .map_err(D::Error::custom)?;
        Ok(Self(reply))
    }
}

/// Converts Raft's log id to the WAL's.
pub fn entry_id(id: &LogId) -> EntryId {
    EntryId {
        term: id.leader_id.term,
        leader: id.leader_id.node_id.0,
        index: id.index,
    }
}

/// Converts the WAL's log id to Raft's.
pub fn log_id(id: EntryId) -> LogId {
    LogId::new(
        LeaderId {
            term: id.term,
            node_id: MemberId(id.leader),
        },
        id.index,
    )
}
