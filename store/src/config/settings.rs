//! The typed and validated settings of a member, made by [`StoreSettings::from_values`] and applied
//! by [`super::wiring`].

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use super::listen::Listener;
use super::logs::LogSettings;
use super::values::Values;
use crate::gates::FeatureGates;
pub use crate::maintenance::AutoCompaction;
use crate::maintenance::CompactionPace;
use crate::tls::settings::TlsSettings;
use crate::url::Url;

mod read;

/// A member's settings.
#[derive(Clone, Debug)]
pub struct StoreSettings {
    pub name: String,
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub cluster: ClusterSettings,
    pub raft: RaftSettings,
    pub client_listeners: Vec<Listener>,
    pub metrics_listeners: Vec<Listener>,
    pub peer_listen_urls: Vec<Url>,
    pub advertise_peer_urls: Vec<Url>,
    pub advertise_client_urls: Vec<Url>,
    pub socket_reuse_port: bool,
    /// `None` follows the number of cores.
    pub io_threads: Option<usize>,
    pub client_tls: TlsSettings,
    pub peer_tls: TlsSettings,
    pub requests: RequestSettings,
    pub keep_alive: KeepAliveSettings,
    pub compaction: CompactionSettings,
    pub checks: CheckSettings,
    pub auth: AuthSettings,
    pub http: HttpSettings,
    pub logs: LogSettings,
    pub gates: FeatureGates,
    pub fsync: bool,
    /// Every flag that was given, by any means.
    pub given: BTreeSet<&'static str>,
    values: Values,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// Empty means this member alone.
    pub initial_cluster: String,
    pub state: ClusterState,
    pub token: String,
    pub force_new_cluster: bool,
    pub strict_reconfig_check: bool,
    pub learners_max: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftSettings {
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    /// Whether either of the two was given; otherwise Kontiki's own timing applies.
    pub times_given: bool,
    pub initial_election_tick_advance: bool,
    pub pre_vote: bool,
    pub snapshot_count: u64,
    pub snapshot_catchup_entries: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestSettings {
    /// 0 means the default of 2 GiB, a negative value no quota.
    pub quota_backend_bytes: i64,
    pub txn_ops_max: usize,
    pub request_bytes_max: usize,
    pub concurrent_streams_max: u32,
    pub watch_progress_notify_interval: Duration,
    pub warning_apply_duration: Duration,
    pub warning_unary_request_duration: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeepAliveSettings {
    /// Zero disables pings.
    pub interval: Duration,
    pub timeout: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionSettings {
    pub auto: AutoCompaction,
    pub pace: CompactionPace,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckSettings {
    /// Zero disables the check.
    pub corrupt_check_time: Duration,
    pub compact_hash_check_time: Duration,
    pub downgrade_check_time: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthSettings {
    /// `simple`, or `jwt` with its options.
    pub token: String,
    pub token_ttl_s: u64,
    pub bcrypt_cost: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpSettings {
    pub gateway: bool,
    /// Origins; `*` allows any.
    pub cors: Vec<String>,
    /// Host names; `*` allows any.
    pub host_whitelist: Vec<String>,
    pub extensive_metrics: bool,
}

impl StoreSettings {
    /// All flags, given or not.
    pub fn values(&self) -> &Values {
        &self.values
    }
}
