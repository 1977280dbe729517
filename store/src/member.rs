//! A running member of the cluster.
//!
//! [`Member`] ties together the Raft core, the log, the state machine and the peer transport, and
//! serves the edges (gRPC, JSON) and the program. Any member accepts any request: proposals,
//! linearizable reads and lease keep-alives are forwarded to the leader, and retried until the
//! request's deadline where that is safe.

#![allow(
    clippy::disallowed_methods,
    reason = "the driver passes the time to pure code"
)]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_api::etcdserverpb as pb;
use tokio::sync::watch;

use crate::auth::{AuthOptions, Caller};
use crate::cluster::{self, MembershipOptions};
use crate::command::{Command, Reply};
use crate::consensus::raft::RaftError;
use crate::error::StoreError;
use crate::gates::FeatureGates;
use crate::ids::{ClusterId, LeaseId, LogIndex, MemberId, Term};
use crate::io::checkpoint::CheckpointDir;
use crate::io::offload::blocking;
use crate::limits;
use crate::maintenance::MaintenanceOptions;
use crate::metrics::Metrics;
use crate::state::{Reader, StateOptions};
use crate::tls::TlsError;
use crate::tls::settings::TlsSettings;
use crate::url::Address;

mod alarms;
mod authenticator;
mod autocompact;
mod cluster_version;
mod corruption_check;
pub mod credentials;
mod defragment;
mod election_timer;
mod elections;
mod failover;
mod force_new_cluster;
mod format;
mod identity;
mod leadership;
mod leases;
mod links;
mod log_compaction;
mod lost_log;
pub mod member_file;
mod member_list;
mod membership_changes;
mod moves;
mod overview;
mod peer_service;
mod propose;
mod publish;
mod quota;
mod raft_config;
mod read_index;
mod rebuild;
mod recovery;
mod removal;
mod serving;
mod shared;
mod single_flight;
mod start;
mod status_pages;
mod stop;
mod succession;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod transfer;

pub use self::cluster_version::DowngradeRefusal;
pub use self::overview::{OVERVIEW_PATH, Overview};
use self::shared::Shared;

/// A member's name and address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    /// `http://host:port`, as in `--initial-cluster`.
    pub peer_urls: Vec<String>,
}

/// Raft's timing and the timeout that depends on it. The defaults detect a silent leader within
/// 0.35 s on a small machine and a LAN. Members add the round trips that they measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat: Duration,
    pub election_min: Duration,
    /// Also the duration of the leader lease: for this long after contact with a leader, a member
    /// votes for no other.
    pub election_max: Duration,
    /// Timeout of a request, which covers the wait for a leader and a quorum: etcd's five seconds
    /// plus two election timeouts. Unless configured, these are etcd's, which are longer than the
    /// ones above.
    pub request: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(30),
            election_min: Duration::from_millis(50),
            election_max: Duration::from_millis(160),
            request: limits::REQUEST_TIMEOUT,
        }
    }
}

/// Settings of the log, of elections and of caches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// The log's directory, if it is outside the data directory.
    pub log_dir: Option<PathBuf>,
    /// Check that an election can be won before starting it.
    pub pre_vote: bool,
    /// Applied entries after which the state is flushed.
    pub flush_entries: u64,
    /// Entries kept in the log after a flush.
    pub keep_entries: u64,
    /// The most that they may take.
    pub keep_bytes: u64,
    /// For recent values, and again for recent events. Older ones are read from disk.
    pub cache_bytes: usize,
    pub segment_bytes: u64,
    /// For the newest log entries.
    pub log_cache_bytes: usize,
    /// Unflushed data at which the database flushes on its own.
    pub write_buffer_bytes: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            log_dir: None,
            pre_vote: true,
            flush_entries: limits::FLUSH_ENTRIES,
            keep_entries: limits::LOG_KEEP_ENTRIES,
            keep_bytes: limits::LOG_KEEP_BYTES,
            cache_bytes: limits::CACHE_BYTES,
            segment_bytes: limits::LOG_SEGMENT_BYTES,
            log_cache_bytes: limits::LOG_CACHE_BYTES,
            write_buffer_bytes: StateOptions::default().write_buffer_bytes,
        }
    }
}

#[derive(Clone, Debug)]
pub struct MemberConfig {
    pub id: MemberId,
    pub cluster_id: ClusterId,
    pub name: String,
    pub data_dir: PathBuf,
    /// All members, including this one: those of `--initial-cluster` until this member has a member
    /// list of its own.
    pub peers: BTreeMap<MemberId, Peer>,
    pub peer_listen: Vec<Address>,
    /// Published in the member list.
    pub client_urls: Vec<String>,
    pub timing: Timing,
    /// `false` loses data in a crash; for tests and benchmarks only.
    pub fsync: bool,
    pub tuning: Tuning,
    /// TLS for `https` peer URLs; `None` for plain TCP.
    pub peer_tls: Option<TlsSettings>,
    /// Join a running cluster instead of creating one with `peers`: etcd's
    /// `--initial-cluster-state=existing`.
    pub existing: bool,
    /// Start a single-member cluster from this member's data, after the quorum is permanently lost.
    pub force_new_cluster: bool,
    pub membership: MembershipOptions,
    /// Apply time above which a command is logged.
    pub warn_apply: Duration,
    pub auth: AuthOptions,
    pub maintenance: MaintenanceOptions,
    /// Only reported in the metrics. Gates with an effect are also part of the options above.
    pub gates: FeatureGates,
    /// The newest data format that this member reads. Tests raise it to play a later release.
    pub format_max: u16,
}

impl MemberConfig {
    fn log_dir(&self) -> PathBuf {
        self.tuning
            .log_dir
            .clone()
            .unwrap_or_else(|| self.data_dir.join("member").join("log"))
    }

    /// The configuration of a member of a new cluster, with defaults for everything else.
    #[must_use]
    pub fn new(
        id: MemberId,
        cluster_id: ClusterId,
        data_dir: PathBuf,
        peers: BTreeMap<MemberId, Peer>,
    ) -> Self {
        Self {
            id,
            cluster_id,
            name: peers
                .get(&id)
                .map_or_else(String::new, |peer| peer.name.clone()),
            data_dir,
            peers,
            peer_listen: Vec::new(),
            client_urls: Vec::new(),
            timing: Timing::default(),
            fsync: true,
            tuning: Tuning::default(),
            peer_tls: None,
            existing: false,
            force_new_cluster: false,
            membership: MembershipOptions::default(),
            warn_apply: limits::WARN_APPLY,
            auth: AuthOptions::default(),
            maintenance: MaintenanceOptions::default(),
            gates: FeatureGates::default(),
            format_max: kontiki_data_dir::format::NEWEST,
        }
    }
}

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

/// A handle to the running member. Clones are cheap.
#[derive(Clone)]
pub struct Member {
    shared: Arc<Shared>,
}

impl Member {
    /// Returns once the log is recovered and the peer port listens. There may be no leader yet.
    ///
    /// # Errors
    /// When the configuration is invalid, the data directory is unusable, or a peer address is
    /// taken.
    #[inline(never)]
    pub fn start(config: MemberConfig) -> BoxFuture<'static, Result<Self, StartError>> {
        // An `async fn` is compiled in the crate that awaits it, which would get its own copy of
        // Raft.
        Box::pin(async move {
            Ok(Self {
                shared: start::start(config).await?,
            })
        })
    }

    /// [`Member::start`] on another network, without looking at the format of the data directory.
    #[cfg(test)]
    pub(crate) async fn start_on(
        config: MemberConfig,
        network: Arc<dyn crate::io::network::Network>,
    ) -> Result<Self, StartError> {
        Ok(Self {
            shared: start::start_on(config, cluster::versions::Versions::CURRENT, network).await?,
        })
    }

    /// The voters of Raft's committed configuration.
    #[cfg(test)]
    pub(crate) fn voters(&self) -> Vec<MemberId> {
        self.shared
            .raft
            .state()
            .committed_membership
            .voter_ids()
            .collect()
    }

    /// [`Member::propose_as`] without a user, which fails while authentication is enabled.
    ///
    /// # Errors
    /// As [`Member::propose_as`].
    pub async fn propose(&self, command: Command) -> Reply {
        self.propose_as(&Caller::Anonymous, command).await
    }

    /// Replicates `command` with the permissions of `caller` and returns its reply.
    ///
    /// # Errors
    /// The command's own error, including a denied permission; `NoSpace` when the quota is
    /// exceeded; `Timeout` when the outcome is still unknown at the deadline.
    pub async fn propose_as(&self, caller: &Caller, command: Command) -> Reply {
        self.shared.admit(&command).await?;
        let reply = self.shared.propose_as(caller, &command).await;
        if let Err(StoreError::Timeout | StoreError::TimeoutLeaderFailure | StoreError::Stopped) =
            reply
        {
            self.shared.metrics.server.failed.inc();
        }
        reply
    }

    /// The user of a valid token.
    ///
    /// # Errors
    /// `InvalidToken`.
    pub async fn identify(&self, token: &str) -> Result<Caller, StoreError> {
        self.shared.identify(token).await
    }

    /// Checks a password and issues a token.
    ///
    /// # Errors
    /// `NotEnabled`, `Failed`, `NoPasswordUser`, and those of a proposal.
    pub async fn authenticate(&self, user: &str, password: &str) -> Result<String, StoreError> {
        self.shared.authenticate(user, password).await
    }

    /// Hashes a password on a thread of its own, because bcrypt is slow.
    ///
    /// # Errors
    /// `PasswordTooLong`, `TooManyRequests`.
    pub async fn hash_password(&self, password: String) -> Result<String, StoreError> {
        self.shared.authenticator.passwords.hash(password).await
    }

    /// Returns once everything that was committed before the call is readable here (ReadIndex).
    ///
    /// # Errors
    /// `Timeout` when no leader confirms it in time.
    pub async fn read_barrier(&self) -> Result<(), StoreError> {
        self.shared.read_barrier().await
    }

    /// Renews a lease and returns its TTL; 0 if it does not exist.
    ///
    /// # Errors
    /// `Timeout` when there is no leader.
    pub async fn keep_alive(&self, lease: LeaseId) -> Result<i64, StoreError> {
        self.shared.keep_alive(lease).await
    }

    /// The TTL of a lease; `None` if it does not exist.
    ///
    /// # Errors
    /// `Timeout` when there is no leader.
    pub async fn time_to_live(&self, lease: LeaseId) -> Result<Option<TimeToLive>, StoreError> {
        self.shared.time_to_live(lease).await
    }

    /// Reads from the state that this member has applied.
    #[must_use]
    pub fn reader(&self) -> &Arc<Reader> {
        &self.shared.reader
    }

    #[must_use]
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    /// Number of proposals in flight.
    #[must_use]
    pub fn proposals_pending(&self) -> usize {
        self.shared.requests.waiting()
    }

    /// Updates the gauges for connections to other members.
    pub fn update_peer_metrics(&self) {
        let (shared, peers) = (&self.shared, &self.shared.metrics.peers);
        let me = shared.config.id.to_string();
        let known = self.members().len().saturating_sub(1);
        peers
            .known
            .with_label_values(&[&me])
            .set(i64::try_from(known).unwrap_or(i64::MAX));
        peers.active.reset();
        for member in shared.clients.connected() {
            peers
                .active
                .with_label_values(&[&me, &member.to_string()])
                .inc();
        }
    }

    #[must_use]
    pub fn status(&self) -> MemberStatus {
        let shared = &self.shared;
        let index = |id: Option<u64>| LogIndex(id.unwrap_or(0));
        MemberStatus {
            id: shared.config.id,
            cluster_id: shared.config.cluster_id,
            leader: shared.leadership.borrow().leader,
            term: Term(shared.raft.vote().leader_id.term),
            committed: index(shared.raft.committed()),
            applied: index(shared.progress.borrow().next.checked_sub(1)),
            is_learner: self.is_learner(),
        }
    }

    /// Cluster id, member id and term, for the header of every response.
    #[must_use]
    pub fn place(&self) -> (ClusterId, MemberId, Term) {
        let config = &self.shared.config;
        (
            config.cluster_id,
            config.id,
            Term(self.shared.raft.vote().leader_id.term),
        )
    }

    /// The members of the cluster, ordered by id.
    #[must_use]
    pub fn members(&self) -> Vec<pb::Member> {
        self.shared
            .reader
            .members()
            .iter()
            .map(|(_, member)| member.clone())
            .collect()
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.shared.config.name
    }

    /// Whether this member is a learner, which rejects most requests.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.shared.is_learner()
    }

    /// Adds a member that has not started yet. A voter counts for the quorum once it has caught up
    /// with the log.
    ///
    /// # Errors
    /// For URLs that are invalid or in use, too many learners, or an unhealthy cluster.
    pub async fn add_member(
        &self,
        peer_urls: &[String],
        is_learner: bool,
    ) -> Result<pb::Member, StoreError> {
        self.shared
            .add_member(cluster::peer_urls(peer_urls)?, is_learner)
            .await
    }

    /// Removes a member permanently. Returns once it no longer counts for the quorum.
    ///
    /// # Errors
    /// `MemberNotFound`, also if it was removed before, or when the remaining cluster would be
    /// unhealthy.
    pub async fn remove_member(&self, id: MemberId) -> Result<(), StoreError> {
        self.shared.remove_member(id).await
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// `MemberNotFound`, `PeerUrlExists`, `MemberUrlsInvalid`.
    pub async fn update_member(
        &self,
        id: MemberId,
        peer_urls: &[String],
    ) -> Result<(), StoreError> {
        self.shared
            .update_member(id, cluster::peer_urls(peer_urls)?)
            .await
    }

    /// Promotes a learner to voter.
    ///
    /// # Errors
    /// `MemberNotFound`, `MemberNotLearner`, or `LearnerNotReady` when it lags.
    pub async fn promote_member(&self, id: MemberId) -> Result<(), StoreError> {
        self.shared.promote_member(id).await
    }

    /// Returns once this member has been removed from the cluster and can be shut down.
    pub async fn removed(&self) {
        self.shared.removed.cancelled().await;
    }

    /// Notifies of a new leader or term.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.clone()
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter.
    ///
    /// # Errors
    /// `NotLeader` on a follower, `BadLeaderTransferee` if `to` is not a voter, `Timeout`.
    pub async fn transfer_leadership(&self, to: Option<MemberId>) -> Result<(), StoreError> {
        self.shared.transfer_leadership(to).await
    }

    /// First step of a shutdown: transfers leadership, if this member leads, and starts no more
    /// elections.
    pub async fn hand_over(&self) {
        self.shared.hand_over().await;
    }

    /// A consistent copy of the applied state, made of hard links and deleted on drop.
    ///
    /// # Errors
    /// When it cannot be written.
    pub async fn checkpoint(&self) -> std::io::Result<CheckpointDir> {
        let (storage, dir) = (
            self.shared.storage.clone(),
            self.shared.checkpoints.outgoing(),
        );
        let copy = move || storage.checkpoint(dir.path()).map(|_| dir);
        blocking(copy).await
    }

    /// Transfers leadership, flushes the state and stops.
    pub async fn shutdown(&self) {
        self.shared.shutdown().await;
    }
}
