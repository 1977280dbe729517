//! What a member is started with. `crate::config` derives it from etcd's flags.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::auth::AuthOptions;
use crate::cluster::MembershipOptions;
use crate::gates::FeatureGates;
use crate::ids::{ClusterId, MemberId};
use crate::limits;
use crate::maintenance::MaintenanceOptions;
use crate::state::StateOptions;
use crate::tls::settings::TlsSettings;
use crate::url::Address;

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
    /// This is also the duration of the leader lease: for this long after contact with a leader, a
    /// member votes for no other.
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
    /// The memory for recent values, and again for recent events, up to
    /// [`limits::WATCH_RING_BYTES`]. Older ones are read from disk.
    pub cache_bytes: usize,
    pub segment_bytes: u64,
    /// The memory for the newest log entries.
    pub log_cache_bytes: usize,
    /// Unflushed data at which the database flushes on its own.
    pub write_buffer_bytes: usize,
    pub lease_checkpoint_interval: Duration,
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
            lease_checkpoint_interval: limits::LEASE_CHECKPOINT_INTERVAL,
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
    /// The gates are only reported in the metrics. Gates with an effect are also part of the
    /// options above.
    pub gates: FeatureGates,
    /// The newest data format that this member reads. Tests raise it to play a later release.
    pub format_max: u16,
}

impl MemberConfig {
    pub(super) fn log_dir(&self) -> PathBuf {
        self.tuning
            .log_dir
            .clone()
            .unwrap_or_else(|| self.data_dir.join("member").join("log"))
    }

    /// The configuration of a member of a new cluster, with defaults for everything else.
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
