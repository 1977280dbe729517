//! RPC between members: framed messages over persistent connections, with responses matched by
//! number.
//!
//! A member opens up to three connections to each other member, so that urgent messages never queue
//! behind large ones: one for votes, heartbeats and read indexes, one for appends, one for
//! snapshots and forwarded proposals. In the `handshake`, both ends authenticate with their keys,
//! and `admission` rejects callers that are not members. A joiner, which does not know its id yet,
//! may only fetch the member list. HTTP clients get the `status_pages`.
//!
//! This module does not interpret messages: `consensus::network` and `member` send them,
//! [`Service`] handles them.

#![allow(clippy::disallowed_methods, reason = "connects, and reads the clock")]

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::ids::{ClusterId, MemberId};
use crate::metrics::PeerTraffic;

pub mod admission;
pub mod client;
mod connection;
pub mod dial;
pub(crate) mod frame;
mod handshake;
pub mod keys;
mod outage;
pub mod server;
mod slots;
mod status_pages;
#[cfg(test)]
mod tests;

pub use self::server::Deferred;

/// The connection that a message uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    /// This lane is for small, urgent messages.
    Control,
    /// This lane is for replication.
    Append,
    /// This lane is for large or slow messages.
    Bulk,
}

pub const LANES: [Lane; 3] = [Lane::Control, Lane::Append, Lane::Bulk];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Append,
    Vote,
    PreVote,
    TransferLeader,
    SnapshotBegin,
    SnapshotChunk,
    SnapshotEnd,
    Propose,
    ReadIndex,
    KeepAlive,
    TimeToLive,
    /// Whether the caller has joined before or was removed.
    IsKnown,
    /// The only call that a joiner may make.
    MemberList,
    /// Asks the leader whether a membership change would endanger the quorum.
    MayChange,
    /// Starts the transfer of a copy of the state to a member whose own is lost or corrupt.
    FetchBegin,
    FetchPart,
    FetchEnd,
    /// The hash of all keys at a revision.
    HashKv,
    /// The etcd version that the member implements. `member::probes` gives it a body.
    Version,
    /// An append without entries.
    Heartbeat,
    /// The caller's new peer URLs.
    Moved,
    /// The last entry on the leader's disk. It has no response.
    Synced,
    /// This is sent in place of a `SnapshotChunk` that the receiver may have.
    SnapshotDigest,
    /// A `KeepAlive` for many leases.
    Renewals,
    /// Voids the caller's earlier `Propose` calls, unless the leader has admitted them already.
    Recall,
}

const KINDS: [Kind; 25] = [
    Kind::Append,
    Kind::Vote,
    Kind::PreVote,
    Kind::TransferLeader,
    Kind::SnapshotBegin,
    Kind::SnapshotChunk,
    Kind::SnapshotEnd,
    Kind::Propose,
    Kind::ReadIndex,
    Kind::KeepAlive,
    Kind::TimeToLive,
    Kind::IsKnown,
    Kind::MemberList,
    Kind::MayChange,
    Kind::FetchBegin,
    Kind::FetchPart,
    Kind::FetchEnd,
    Kind::HashKv,
    Kind::Version,
    Kind::Heartbeat,
    Kind::Moved,
    Kind::Synced,
    Kind::SnapshotDigest,
    Kind::Renewals,
    Kind::Recall,
];

impl Kind {
    /// The byte on the wire.
    fn number(self) -> u8 {
        self as u8
    }

    fn from_number(number: u8) -> Option<Self> {
        KINDS.get(usize::from(number)).copied()
    }
}

/// A member's identity in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub member: MemberId,
}

/// Identity of a member that does not know its ids yet.
pub const JOINER: Identity = Identity {
    cluster: ClusterId(0),
    member: MemberId(0),
};

/// Addressee of a call to a URL whose member is unknown.
pub const ANY_MEMBER: MemberId = JOINER.member;

/// A failed call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The message was not sent, so the peer cannot have acted on it.
    #[error("unreachable: {0}")]
    NotSent(String),
    /// The peer may have received the message.
    #[error("connection lost: {0}")]
    Lost(String),
    /// The peer's error.
    #[error("rejected by the peer: {0}")]
    Refused(String),
}

/// The response to a call, or the reason for its rejection.
pub type Answer = Result<Bytes, String>;

/// Handles calls from other members.
pub trait Service: Send + Sync + 'static {
    /// Handles a call. The returned future is polled once before the next message of the connection
    /// is read, so everything before its first await runs in message order. It returns `None` if
    /// the response is sent through `deferred`, or if there is none.
    fn call(
        &self,
        from: MemberId,
        kind: Kind,
        body: Bytes,
        deferred: Deferred,
    ) -> BoxFuture<'static, Option<Answer>>;

    fn connected(&self, member: MemberId);

    fn disconnected(&self, member: MemberId);

    /// A part of an append has arrived from `member`.
    fn receives_entries(&self, _member: MemberId) {}

    /// Whether `member` was removed from the cluster. An unknown id is accepted, because this
    /// member may lag behind the change that added it.
    fn is_removed(&self, member: MemberId) -> bool;

    /// Whether `member` cannot belong to this cluster, although it has its id.
    fn is_of_duplicate_cluster(&self, _member: MemberId, _is_certified: bool) -> bool {
        false
    }

    /// The peer URLs that the cluster has for `member`, or for all members.
    fn peer_urls(&self, member: Option<MemberId>) -> BoxFuture<'static, Vec<String>>;

    /// The response to an HTTP GET of `path`; `None` for 404.
    fn page(&self, _path: &str) -> Option<http::Response<String>> {
        None
    }

    /// The metrics for traffic with `member`.
    fn traffic(&self, _member: MemberId) -> PeerTraffic {
        PeerTraffic::default()
    }
}
