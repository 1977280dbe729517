//! The state machine: keys, revisions, watchers, leases and the underlying database.

use prometheus::{Gauge, Histogram, IntCounter, IntGauge, IntGaugeVec, Registry};

use super::{
    CompactionMetrics, InProgress, WatchMetrics, counter, doubling, float_gauge, gauge, gauges,
    histogram,
};
use crate::lease::table::LeaseChange;
use crate::maintenance::usage::Usage;

/// What a batch of commands did, counted without atomics and added at commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub puts: u64,
    pub put_bytes: u64,
    pub deletes: u64,
    pub ranges: u64,
    /// Commands with more than one operation.
    pub txns: u64,
}

impl Counts {
    /// The number of operations of any kind.
    pub fn operations(&self) -> u64 {
        self.puts + self.deletes + self.ranges
    }
}

#[derive(Clone)]
pub struct StateMetrics {
    puts: IntCounter,
    deletes: IntCounter,
    ranges: IntCounter,
    txns: IntCounter,
    put_bytes: IntGauge,
    /// Database writes, one for each batch of commands.
    pub commit: Histogram,
    pub compaction: CompactionMetrics,
    leases_granted: IntCounter,
    leases_revoked: IntCounter,
    lease_ttl_s: Histogram,
    pub watch: WatchMetrics,
    reads: IntGauge,
    pub keys: IntGauge,
    pub revision: IntGauge,
    pub compact_revision: IntGauge,
    pub size: IntGauge,
    pub size_in_use: IntGauge,
    growth: IntGauge,
    prefixes: IntGaugeVec,
    snapshot_needs: IntGauge,
    disk_free: Gauge,
    pub auth_revision: IntGauge,
}

impl Default for StateMetrics {
    /// These metrics are not exported.
    fn default() -> Self {
        Self::new(&Registry::new())
    }
}

impl std::fmt::Debug for StateMetrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateMetrics").finish_non_exhaustive()
    }
}

impl StateMetrics {
    pub fn new(registry: &Registry) -> Self {
        let r = registry;
        Self {
            puts: counter(
                r,
                "etcd_mvcc_put_total",
                "Total number of puts seen by this member.",
            ),
            deletes: counter(
                r,
                "etcd_mvcc_delete_total",
                "Total number of deletes seen by this member.",
            ),
            ranges: counter(
                r,
                "etcd_mvcc_range_total",
                "Total number of ranges seen by this member.",
            ),
            txns: counter(
                r,
                "etcd_mvcc_txn_total",
                "Total number of txns seen by this member.",
            ),
            put_bytes: gauge(
                r,
                "etcd_debugging_mvcc_total_put_size_in_bytes",
                "The total size of put kv pairs seen by this member.",
            ),
            commit: histogram(
                r,
                "etcd_disk_backend_commit_duration_seconds",
                "The latency distributions of commit called by the state database.",
                doubling(0.001, 14),
            ),
            compaction: CompactionMetrics::new(r),
            leases_granted: counter(
                r,
                "etcd_debugging_lease_granted_total",
                "The total number of granted leases.",
            ),
            leases_revoked: counter(
                r,
                "etcd_debugging_lease_revoked_total",
                "The total number of revoked leases.",
            ),
            lease_ttl_s: histogram(
                r,
                "etcd_debugging_lease_ttl_total",
                "Bucketed histogram of lease TTLs.",
                doubling(1.0, 24),
            ),
            watch: WatchMetrics::new(r),
            reads: gauge(
                r,
                "etcd_mvcc_db_open_read_transactions",
                "The number of reads of the stored records in progress: ranges, digests, replays, snapshots.",
            ),
            keys: gauge(r, "etcd_debugging_mvcc_keys_total", "Total number of keys."),
            revision: gauge(
                r,
                "etcd_debugging_mvcc_current_revision",
                "The current revision of store.",
            ),
            compact_revision: gauge(
                r,
                "etcd_debugging_mvcc_compact_revision",
                "The revision of the last compaction in store.",
            ),
            size: gauge(
                r,
                "etcd_mvcc_db_total_size_in_bytes",
                "Total size of the stored records in bytes.",
            ),
            size_in_use: gauge(
                r,
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "Total size of the stored records logically in use in bytes.",
            ),
            growth: gauge(
                r,
                "kontiki_store_growth_bytes",
                "Change of the size of the stored records within the last hour.",
            ),
            prefixes: gauges(
                r,
                "kontiki_store_prefix_bytes",
                "Size of the stored records below each of the largest prefixes.",
                &["prefix"],
            ),
            snapshot_needs: gauge(
                r,
                "kontiki_store_snapshot_needs_bytes",
                "Free disk space that another member needs to receive this one's state.",
            ),
            disk_free: float_gauge(
                r,
                "kontiki_store_disk_free_bytes",
                "Free space on the disk of the state; NaN if the file system does not tell.",
            ),
            auth_revision: gauge(
                r,
                "etcd_debugging_auth_revision",
                "The current revision of auth store.",
            ),
        }
    }

    /// Counts a read of the stored records until the result is dropped.
    pub(crate) fn reading(&self) -> InProgress<'_> {
        InProgress::start(&self.reads)
    }

    pub(crate) fn set_usage(&self, usage: &Usage) {
        self.growth.set(usage.growth_bytes);
        self.snapshot_needs
            .set(usage.snapshot_needs_bytes.cast_signed());
        self.disk_free
            .set(usage.disk_free_bytes.map_or(f64::NAN, |free| free as f64));

        self.prefixes.reset();
        for prefix in &usage.prefixes {
            self.prefixes
                .with_label_values(&[&prefix.name])
                .set(prefix.bytes.cast_signed());
        }
    }

    pub(crate) fn note_lease(&self, change: &LeaseChange) {
        match change {
            LeaseChange::Granted { ttl_s, .. } => {
                self.leases_granted.inc();
                self.lease_ttl_s.observe(*ttl_s as f64);
            }
            LeaseChange::Revoked { .. } => self.leases_revoked.inc(),
        }
    }

    /// Adds the counts of a batch.
    pub fn add(&self, counts: &Counts) {
        let Counts {
            puts,
            put_bytes,
            deletes,
            ranges,
            txns,
        } = *counts;

        let add = |counter: &IntCounter, by: u64| {
            // Most counts of a batch are zero, and need no atomic operation.
            if by > 0 {
                counter.inc_by(by);
            }
        };
        add(&self.puts, puts);
        add(&self.deletes, deletes);
        add(&self.ranges, ranges);
        add(&self.txns, txns);

        if put_bytes > 0 {
            self.put_bytes
                .add(i64::try_from(put_bytes).unwrap_or(i64::MAX));
        }
    }
}
