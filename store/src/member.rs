//! A running member of the cluster.
//!
//! [`Member`] ties together the Raft core, the log, the state machine and the peer transport, and
//! serves the edges (gRPC, JSON) and the program. Any member accepts any request: proposals,
//! linearizable reads and lease keep-alives are forwarded to the leader, and retried until the
//! request's deadline where that is safe.
//!
//! Each feature is a part with a file and state of its own. `parts` lists them and their tasks,
//! `replica` has what they all need, and `handle` and `peer_service` pass calls on to them.

#![allow(
    clippy::disallowed_methods,
    reason = "the driver passes the time to pure code"
)]

use std::path::PathBuf;

use crate::consensus::raft::RaftError;
use crate::ids::{ClusterId, LogIndex, MemberId, Term};
use crate::tls::TlsError;
use crate::url::Address;

mod alarms;
mod apply_lag;
mod authenticator;
mod autocompact;
mod backlog;
mod cluster_version;
mod config;
mod congestion;
mod copies;
mod corruption_check;
pub mod credentials;
mod deadlines;
mod default_quota;
mod defragment;
mod election_timer;
mod elections;
#[cfg(test)]
mod encoding_tests;
mod failover;
mod force_new_cluster;
mod format;
mod group_commit;
mod handle;
mod identity;
mod idle;
mod intake;
mod laggards;
mod leadership;
mod lease_calls;
mod lease_checkpoints;
mod lease_wire;
mod leases;
mod links;
mod log_compaction;
mod lost_log;
pub mod member_file;
mod member_list;
mod membership_changes;
mod moves;
mod overview;
mod parts;
mod peer_service;
mod pending;
mod probes;
mod propose;
mod publish;
mod quota;
mod raft_config;
mod read_index;
mod rebuild;
mod recall;
mod recovery;
mod refusal;
mod removal;
mod replica;
mod report;
mod rollback;
mod serving;
mod single_flight;
mod snapshots;
mod standstill;
mod start;
mod status_pages;
mod stop;
mod succession;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod transfer;
mod usage;

pub use self::cluster_version::DowngradeRefusal;
pub use self::config::{MemberConfig, Peer, Timing, Tuning};
pub use self::group_commit::GroupCommit;
pub use self::handle::Member;
pub use self::overview::{OVERVIEW_PATH, Overview};

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot listen on peer address {address}: {source}")]
    Listen {
        address: Address,
        source: std::io::Error,
    },
    #[error("{0}")]
    Config(String),
    #[error("data directory {dir}: {reason}", dir = .dir.display())]
    Data { dir: PathBuf, reason: String },
    #[error(transparent)]
    Format(#[from] kontiki_data_dir::format::FormatError),
    #[error("raft: {0}")]
    Raft(#[from] RaftError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("member {0}: the member has been permanently removed from the cluster")]
    Removed(MemberId),
}

/// The leader that this member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<MemberId>,
    pub term: Term,
    pub is_self: bool,
}

/// Raft state for `Maintenance.Status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub id: MemberId,
    pub cluster_id: ClusterId,
    pub leader: Option<MemberId>,
    pub term: Term,
    pub committed: LogIndex,
    pub applied: LogIndex,
    pub is_learner: bool,
}

/// Remaining and granted TTL of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    pub remaining_s: i64,
    pub granted_s: i64,
}
