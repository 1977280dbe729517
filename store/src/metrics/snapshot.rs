//! Snapshots. A local Raft snapshot is a flush of the state; followers receive a checkpoint.

use std::time::Duration;

use prometheus::{Histogram, Registry};

use super::{doubling, histogram};

#[derive(Clone)]
pub struct SnapshotMetrics {
    /// Time to flush the state for a local snapshot.
    flush_s: Histogram,
    /// Time to collect the metadata of a local snapshot: its last entry and the membership.
    description_s: Histogram,
    /// The sum of both.
    save_s: Histogram,
    /// Time to fsync the files of a received checkpoint.
    pub received_fsync_s: Histogram,
    /// Time from the first byte of a received checkpoint until it is durable.
    pub received_s: Histogram,
}

impl Default for SnapshotMetrics {
    /// These metrics are not exported.
    fn default() -> Self {
        Self::new(&Registry::new())
    }
}

impl SnapshotMetrics {
    pub fn new(registry: &Registry) -> Self {
        let seconds = |name: &str, help: &str| histogram(registry, name, help, doubling(0.001, 14));
        Self {
            flush_s: seconds(
                "etcd_snap_fsync_duration_seconds",
                "The latency distributions of making the state durable for a snapshot.",
            ),
            description_s: seconds(
                "etcd_debugging_snap_save_marshalling_duration_seconds",
                "The latency distributions of collecting the metadata of a snapshot.",
            ),
            save_s: seconds(
                "etcd_debugging_snap_save_total_duration_seconds",
                "The total latency distributions of making a snapshot.",
            ),
            received_fsync_s: seconds(
                "etcd_snap_db_fsync_duration_seconds",
                "The latency distributions of fsyncing the files of a received snapshot.",
            ),
            received_s: histogram(
                registry,
                "etcd_snap_db_save_total_duration_seconds",
                "The total latency distributions of receiving and saving a snapshot.",
                doubling(0.1, 10),
            ),
        }
    }

    pub(crate) fn note_saved(&self, flushed: Duration, described: Duration) {
        self.flush_s.observe(flushed.as_secs_f64());
        self.description_s.observe(described.as_secs_f64());
        self.save_s.observe((flushed + described).as_secs_f64());
    }
}
