//! Replicated commands and their replies.
//!
//! Apply must be deterministic, or members diverge: it uses no clock, no randomness and no
//! member-local state. The proposer therefore chooses ids, times and defaults and puts them into
//! the command.

pub mod auth;

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use kontiki_api::etcdserverpb as pb;
use prost::Message;

use self::auth::{AuthAnswer, AuthCommand};
use crate::error::StoreError;
use crate::ids::{LeaseId, MemberId};

/// The payload of a log entry, encoded as one kind byte and a protobuf body.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    Put(pb::PutRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact(pb::CompactionRequest),
    /// The proposer has chosen a non-zero `ID` and clamped the `TTL` (seconds).
    LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(pb::LeaseRevokeRequest),
    /// Sets a member's name and client URLs; its peer URLs are left alone.
    PublishMember(pb::Member),
    Auth(AuthCommand),
    MemberAdd(AddMember),
    MemberRemove(pb::MemberRemoveRequest),
    MemberChange(ChangeMember),
    /// `ACTIVATE` or `DEACTIVATE`.
    Alarm(pb::AlarmRequest),
    SetClusterVersion(ClusterVersion),
    SetDowngrade(pb::DowngradeInfo),
    /// Result of a corruption check.
    Quarantine(Quarantine),
    /// Since data format 4.
    LeaseCheckpoint(LeaseCheckpoint),
}

/// Adds a member with the id and URLs that the proposer chose.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AddMember {
    #[prost(message, required, tag = "1")]
    pub member: pb::Member,
    /// The proposer's `--max-learners`.
    #[prost(uint32, tag = "2")]
    pub max_learners: u32,
}

/// Changes a member's peer URLs, or promotes a learner.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeMember {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
    /// Promotes the member and ignores `peer_urls`.
    #[prost(bool, tag = "3")]
    pub promote: bool,
}

/// The result of applying a [`Command`]. The edge fills in the headers, except for `revision`.
pub type Reply = Result<Response, StoreError>;

#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Put(pb::PutResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compact(pb::CompactionResponse),
    LeaseGrant(pb::LeaseGrantResponse),
    LeaseRevoke(pb::LeaseRevokeResponse),
    PublishMember,
    MemberChanged,
    Auth(AuthAnswer),
    Alarm(pb::AlarmResponse),
    /// Cluster version, downgrade, quarantine or lease checkpoints changed.
    Agreed,
}

/// A log entry that cannot be decoded: written by a newer version, or corrupt.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("the command is empty")]
    Empty,
    #[error("cannot decode the caller of a command")]
    Caller,
    #[error("unknown command kind {0}: written by a newer version?")]
    UnknownKind(u8),
    #[error("command body: {0}")]
    Body(#[from] prost::DecodeError),
}

// Kinds stay below 0xf0: bytes from there on mark an encoded caller.
const PUT: u8 = 1;
const DELETE_RANGE: u8 = 2;
const TXN: u8 = 3;
const COMPACT: u8 = 4;
const LEASE_GRANT: u8 = 5;
const LEASE_REVOKE: u8 = 6;
const PUBLISH_MEMBER: u8 = 7;
const MEMBER_ADD: u8 = 9;
const MEMBER_REMOVE: u8 = 10;
const MEMBER_CHANGE: u8 = 11;
const ALARM: u8 = 8;
const SET_CLUSTER_VERSION: u8 = 12;
const SET_DOWNGRADE: u8 = 13;
const QUARANTINE: u8 = 14;
const LEASE_CHECKPOINT: u8 = 15;

impl Command {
    /// Kind byte and protobuf body, in one buffer.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Put(body) => encode(PUT, body),
            Self::DeleteRange(body) => encode(DELETE_RANGE, body),
            Self::Txn(body) => encode(TXN, body),
            Self::Compact(body) => encode(COMPACT, body),
            Self::LeaseGrant(body) => encode(LEASE_GRANT, body),
            Self::LeaseRevoke(body) => encode(LEASE_REVOKE, body),
            Self::PublishMember(body) => encode(PUBLISH_MEMBER, body),
            Self::MemberAdd(body) => encode(MEMBER_ADD, body),
            Self::MemberRemove(body) => encode(MEMBER_REMOVE, body),
            Self::MemberChange(body) => encode(MEMBER_CHANGE, body),
            Self::Auth(command) => command.encode(),
            Self::Alarm(body) => encode(ALARM, body),
            Self::SetClusterVersion(body) => encode(SET_CLUSTER_VERSION, body),
            Self::SetDowngrade(body) => encode(SET_DOWNGRADE, body),
            Self::Quarantine(body) => encode(QUARANTINE, body),
            Self::LeaseCheckpoint(body) => encode(LEASE_CHECKPOINT, body),
        }
    }

    /// The length of [`Command::encode`], without copying the keys and values of a write.
    pub(crate) fn encoded_len(&self) -> usize {
        match self {
            Self::Put(body) => 1 + body.encoded_len(),
            Self::DeleteRange(body) => 1 + body.encoded_len(),
            Self::Txn(body) => 1 + body.encoded_len(),
            other => other.encode().len(),
        }
    }

    /// The inverse of [`Command::encode`]; keys and values are slices of `bytes`.
    ///
    /// # Errors
    /// When the kind is unknown or the body is not the protobuf message of that kind.
    pub fn decode(mut bytes: Bytes) -> Result<Self, DecodeError> {
        if bytes.is_empty() {
            return Err(DecodeError::Empty);
        }
        let kind = bytes.split_to(1)[0];
        Ok(match kind {
            PUT => Self::Put(pb::PutRequest::decode(bytes)?),
            DELETE_RANGE => Self::DeleteRange(pb::DeleteRangeRequest::decode(bytes)?),
            TXN => Self::Txn(pb::TxnRequest::decode(bytes)?),
            COMPACT => Self::Compact(pb::CompactionRequest::decode(bytes)?),
            LEASE_GRANT => Self::LeaseGrant(pb::LeaseGrantRequest::decode(bytes)?),
            LEASE_REVOKE => Self::LeaseRevoke(pb::LeaseRevokeRequest::decode(bytes)?),
            PUBLISH_MEMBER => Self::PublishMember(pb::Member::decode(bytes)?),
            MEMBER_ADD => Self::MemberAdd(AddMember::decode(bytes)?),
            MEMBER_REMOVE => Self::MemberRemove(pb::MemberRemoveRequest::decode(bytes)?),
            MEMBER_CHANGE => Self::MemberChange(ChangeMember::decode(bytes)?),
            kind @ auth::FIRST_KIND..=auth::LAST_KIND => {
                Self::Auth(AuthCommand::decode(kind, bytes)?)
            }
            ALARM => Self::Alarm(pb::AlarmRequest::decode(bytes)?),
            SET_CLUSTER_VERSION => Self::SetClusterVersion(ClusterVersion::decode(bytes)?),
            SET_DOWNGRADE => Self::SetDowngrade(pb::DowngradeInfo::decode(bytes)?),
            QUARANTINE => Self::Quarantine(Quarantine::decode(bytes)?),
            LEASE_CHECKPOINT => Self::LeaseCheckpoint(LeaseCheckpoint::decode(bytes)?),
            other => return Err(DecodeError::UnknownKind(other)),
        })
    }

    /// The lease that this command grants.
    pub fn granted_lease(&self) -> Option<LeaseId> {
        match self {
            Self::LeaseGrant(body) => Some(LeaseId(body.id)),
            _ => None,
        }
    }

    /// The member whose name and client URLs this command sets.
    pub fn published_member(&self) -> Option<MemberId> {
        match self {
            Self::PublishMember(body) => Some(MemberId(body.id)),
            _ => None,
        }
    }
}

/// What the leader must know of a command before it appends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Grant(LeaseId),
    /// The command may change what a caller is permitted to do.
    Auth,
    Other,
}

impl Subject {
    /// Takes an encoded [`Command`].
    pub(crate) fn of(command: &[u8]) -> Self {
        match command.split_first() {
            Some((&LEASE_GRANT, body)) => pb::LeaseGrantRequest::decode(body)
                .map_or(Self::Other, |grant| Self::Grant(LeaseId(grant.id))),
            // A member that does not know a token yet waits for it anyway.
            Some((&auth::ASSIGN_TOKEN, _)) => Self::Other,
            Some((auth::FIRST_KIND..=auth::LAST_KIND, _)) => Self::Auth,
            _ => Self::Other,
        }
    }
}

fn encode(kind: u8, body: &impl Message) -> Bytes {
    let mut buffer = BytesMut::with_capacity(1 + body.encoded_len());
    buffer.put_u8(kind);
    body.encode(&mut buffer)
        .expect("a BytesMut grows as needed");
    buffer.freeze()
}

/// Body of the command that sets the cluster version.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ClusterVersion {
    #[prost(string, tag = "1")]
    pub version: String,
}

/// Body of the command that raises or clears a member's quarantine after a corruption check. Member
/// 0 stands for the whole cluster: hashes differ without a majority.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Quarantine {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(bool, tag = "2")]
    pub raised: bool,
}

/// Body of the command that records how long leases have left. Unknown leases are skipped.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LeaseCheckpoint {
    /// Leases that get a checkpoint at their full TTL, unless they have one.
    #[prost(int64, repeated, tag = "1")]
    pub open: Vec<i64>,
    /// Seconds left, by lease. Skipped for a lease without a checkpoint.
    #[prost(btree_map = "int64, int64", tag = "2")]
    pub remaining_s: BTreeMap<i64, i64>,
    /// Leases that lose their checkpoint.
    #[prost(int64, repeated, tag = "3")]
    pub clear: Vec<i64>,
}
