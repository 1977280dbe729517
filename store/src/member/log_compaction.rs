//! Log compaction: flushes the state, and purges the entries that a flush covers.

use super::Tuning;
use super::replica::Replica;
use crate::consensus::Storage;
use crate::consensus::raft::Excess;
use crate::io::disk::disk;
use crate::io::time::Instant;
use crate::limits::{
    FLUSH_BYTES, FLUSH_INTERVAL, LOG_COMPACTION_INTERVAL, LOG_KEEP_FREE_DIVISOR,
    LOG_KEEP_SEGMENTS_MIN, LOG_RETAINED_BYTES,
};

/// Whether to flush the state now. `unflushed` counts the entries applied since the last flush.
fn flush_is_due(
    unflushed: u64,
    unflushed_max: u64,
    unflushed_bytes: u64,
    since_last: std::time::Duration,
) -> bool {
    unflushed > 0
        && (unflushed >= unflushed_max
            || unflushed_bytes >= FLUSH_BYTES
            || since_last >= FLUSH_INTERVAL)
}

/// Old entries only spare a follower a snapshot, so on a small disk they make way for data.
fn bytes_to_keep(tuning: &Tuning, free_bytes: Option<u64>) -> u64 {
    let affordable = free_bytes.map_or(u64::MAX, |free| free / LOG_KEEP_FREE_DIVISOR);
    tuning.keep_bytes.min(affordable.max(least_bytes(tuning)))
}

fn least_bytes(tuning: &Tuning) -> u64 {
    LOG_KEEP_SEGMENTS_MIN * tuning.segment_bytes
}

/// The log that may be kept for a snapshot in flight. A leader must not fill its own disk to spare
/// a follower a second snapshot.
fn bytes_to_retain(state_bytes: u64, free_bytes: Option<u64>) -> u64 {
    let worthwhile = state_bytes.max(LOG_RETAINED_BYTES);
    worthwhile.min(free_bytes.unwrap_or(u64::MAX))
}

pub(super) async fn run(replica: &Replica) {
    let mut last = Instant::now();
    while replica.pause(LOG_COMPACTION_INTERVAL).await {
        let unflushed = replica
            .progress
            .borrow()
            .next
            .saturating_sub(replica.raft.snapshot_end());
        let unflushed_max = replica.config.tuning.flush_entries;
        if flush_is_due(
            unflushed,
            unflushed_max,
            Storage::unflushed_bytes(&replica.storage),
            last.elapsed(),
        ) {
            last = Instant::now();
            replica.raft.snapshot().await;
        }

        purge_log(replica).await;
    }
}

/// Purges by count or by size, whichever keeps less.
async fn purge_log(replica: &Replica) {
    let last_beyond = |bytes| {
        replica.log.last_beyond(bytes).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the size of the log");
            None
        })
    };

    let free_bytes = disk().free_bytes(&replica.config.log_dir());
    let keep_bytes = bytes_to_keep(&replica.config.tuning, free_bytes);

    // Only entries that a flush covers may go.
    let flushed = replica.raft.snapshot_end().checked_sub(1);
    let by_size = last_beyond(keep_bytes);
    if by_size > flushed {
        // RocksDB flushes large entries by itself, so no other limit is reached.
        replica.raft.snapshot().await;
    }
    let last = by_size.min(flushed).max(replica.raft.last_surplus());

    let (purged, _) = replica.log.bounds();
    if let Some(last) = last.filter(|last| purged.is_none_or(|purged| purged.index < *last)) {
        let lag_bytes = keep_bytes.max(least_bytes(&replica.config.tuning));
        let retained_bytes = bytes_to_retain(replica.reader.size().total, free_bytes);
        let excess = Excess {
            lagging: last_beyond(lag_bytes),
            restored: last_beyond(retained_bytes.max(lag_bytes)),
        };
        replica.raft.purge_unneeded(last, excess).await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::limits::FLUSH_ENTRIES;

    #[test]
    fn a_small_disk_keeps_less_log() {
        let kept_mib = |free_mib: Option<u64>| {
            let free_bytes = free_mib.map(|free| free << 20);
            bytes_to_keep(&Tuning::default(), free_bytes) >> 20
        };

        let free = [None, Some(100_000), Some(1024), Some(200), Some(0)];
        assert_eq!(free.map(kept_mib), [256, 256, 256, 50, 32]);
    }

    #[test]
    fn the_log_for_a_snapshot_in_flight_ends_at_the_free_space() {
        let retained_mib = |state_mib: u64, free_mib: Option<u64>| {
            bytes_to_retain(state_mib << 20, free_mib.map(|free| free << 20)) >> 20
        };

        assert_eq!(retained_mib(50, None), 1024);
        assert_eq!(retained_mib(4000, Some(100_000)), 4000);
        assert_eq!(retained_mib(50, Some(120)), 120);
    }

    #[test]
    fn a_flush_is_due_by_entries_bytes_or_time_if_anything_changed() {
        let due = |unflushed, bytes, since| flush_is_due(unflushed, FLUSH_ENTRIES, bytes, since);
        assert!(!due(0, u64::MAX, Duration::MAX));
        assert!(!due(1, 0, Duration::ZERO));
        assert!(due(FLUSH_ENTRIES, 0, Duration::ZERO));
        assert!(due(1, FLUSH_BYTES, Duration::ZERO));
        assert!(due(1, 0, FLUSH_INTERVAL));
    }
}
