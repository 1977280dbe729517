//! Maintenance decisions: alarms, space quota, automatic compaction, corruption checks, cluster
//! version.
//!
//! All of it is pure; `member` provides time and I/O. Alarms and versions are replicated state, so
//! apply can depend on them. Local observations, like a member's size or its peers' hashes, are
//! replicated as commands before they have an effect.

use std::time::Duration;

use crate::limits;

pub mod alarms;
pub mod autocompact;
pub mod corruption;
pub(crate) mod hashes;
pub mod quota;
pub mod usage;
pub mod version;

pub use self::autocompact::AutoCompaction;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MaintenanceOptions {
    /// etcd's `--quota-backend-bytes`: 0 is the default of 2 GiB, or less in a cluster that was
    /// founded on a small disk. Negative disables the quota.
    pub quota_backend_bytes: i64,
    /// etcd's `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: AutoCompaction,
    /// etcd's `--corrupt-check-time`: interval of the corruption check; zero disables it. Unlike
    /// etcd, the default is not zero but [`limits::BACKGROUND_CHECK_INTERVAL`].
    pub corrupt_check_time: Option<Duration>,
    /// etcd's `--compact-hash-check-time`: delay of the corruption check after a compaction.
    pub compact_hash_check_time: Duration,
    /// etcd's feature gate `InitialCorruptCheck`: check once after the start.
    pub initial_corrupt_check: bool,
    pub compaction_pace: CompactionPace,
    /// etcd's `--downgrade-check-time`: interval at which the leader polls its members' versions.
    pub version_check_time: Duration,
}

impl Default for MaintenanceOptions {
    fn default() -> Self {
        Self {
            quota_backend_bytes: 0,
            auto_compaction: AutoCompaction::Off,
            corrupt_check_time: None,
            compact_hash_check_time: limits::COMPACT_HASH_CHECK_INTERVAL,
            initial_corrupt_check: false,
            compaction_pace: CompactionPace::default(),
            version_check_time: limits::VERSION_CHECK_INTERVAL,
        }
    }
}

/// The pace of the compaction thread: etcd's `--compaction-batch-limit` and
/// `--compaction-sleep-interval`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionPace {
    /// Records removed between pauses.
    pub batch: usize,
    pub pause: Duration,
}

impl Default for CompactionPace {
    fn default() -> Self {
        Self {
            batch: limits::COMPACTION_BATCH_RECORDS,
            pause: limits::COMPACTION_PAUSE,
        }
    }
}
