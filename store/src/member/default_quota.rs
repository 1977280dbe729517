//! Lowers the default quota of a cluster that is founded on a small disk, so that its members can
//! catch up by a snapshot with all the data that it accepts.
//!
//! The founder decides once, and a member that joins takes over the decision. Each keeps it in
//! `member/quota`. Deriving it at every start would raise NOSPACE in a working cluster after an
//! upgrade, a restore or the join of a small machine, since one member's alarm stops all writes.
//! Without that file, the default is etcd's. The flag always wins.

use std::io;
use std::path::PathBuf;

use super::{MemberConfig, StartError};
use crate::io::disk::disk;
use crate::limits::{
    QUOTA_BYTES, QUOTA_DISK_DIVISOR, QUOTA_DISK_OVERHEAD_BYTES, QUOTA_TINY_DISK_DIVISOR,
};

/// Decides for a new cluster. Blocks on the disk.
pub(super) fn found(config: &MemberConfig) -> Result<(), StartError> {
    let capacity = disk().capacity_bytes(&config.data_dir.join("member"));
    // Whoever gives the flag has made the decision.
    let lowered = capacity.filter(|_| is_default(config)).and_then(for_disk);
    save(config, lowered)
}

/// Replaces what an earlier cluster may have left. Blocks on the disk.
pub(super) fn save(config: &MemberConfig, lowered: Option<u64>) -> Result<(), StartError> {
    let file = file(config);
    let saved = match lowered {
        Some(bytes) => disk().replace(&file, format!("{bytes}\n").as_bytes()),
        None if disk().stat(&file).is_ok() => disk().remove(&file),
        None => Ok(()),
    };
    saved.map_err(|error| failure(config, &error))
}

/// Puts a lowered default into `config` and returns it, if it applies. Blocks on the disk.
pub(super) fn apply(config: &mut MemberConfig) -> Result<Option<u64>, StartError> {
    if !is_default(config) {
        return Ok(None);
    }
    let text = match disk().read_text(&file(config)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| failure(config, &error))?,
    };

    let bytes = text.trim().parse().ok();
    let bytes = bytes.filter(|bytes| (1..=QUOTA_BYTES).contains(bytes));
    let bytes: u64 = bytes.ok_or_else(|| {
        failure(
            config,
            &"it is damaged; delete it, or set --quota-backend-bytes",
        )
    })?;

    tracing::info!(
        quota_bytes = bytes,
        "the quota leaves room for a snapshot on the disk on which this cluster was founded; \
         --quota-backend-bytes overrides it"
    );
    config.maintenance.quota_backend_bytes = bytes.cast_signed();
    Ok(Some(bytes))
}

/// `None` if the disk is large enough for etcd's default.
fn for_disk(capacity_bytes: u64) -> Option<u64> {
    let share = capacity_bytes.saturating_sub(QUOTA_DISK_OVERHEAD_BYTES) / QUOTA_DISK_DIVISOR;
    let bytes = share.max(capacity_bytes / QUOTA_TINY_DISK_DIVISOR);
    (bytes < QUOTA_BYTES).then_some(bytes)
}

fn is_default(config: &MemberConfig) -> bool {
    config.maintenance.quota_backend_bytes == 0
}

fn file(config: &MemberConfig) -> PathBuf {
    config.data_dir.join("member").join("quota")
}

fn failure(config: &MemberConfig, error: &dyn std::fmt::Display) -> StartError {
    StartError::Data {
        dir: config.data_dir.clone(),
        reason: format!("cannot use {}: {error}", file(config).display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::transfer::room_for;
    use crate::limits::{GARBAGE_PERCENT, LOG_SEGMENT_BYTES};

    #[test]
    fn only_a_small_disk_lowers_the_quota() {
        let quota_mib = |disk_mib: u64| for_disk(disk_mib << 20).map(|bytes| bytes >> 20);

        assert_eq!(
            [64, 256, 1024, 6335, 6336].map(quota_mib),
            [Some(8), Some(32), Some(277), Some(2047), None]
        );
    }

    #[test]
    fn a_full_store_with_all_its_garbage_fits_twice() {
        // The active segment, two spares, and a server's ballast.
        let other_bytes = 3 * LOG_SEGMENT_BYTES + (64 << 20);

        for disk_bytes in (256..6336).map(|mib: u64| mib << 20) {
            let state_bytes = for_disk(disk_bytes).unwrap() * (100 + GARBAGE_PERCENT) / 100;
            let peak_bytes = other_bytes + state_bytes + room_for(state_bytes);
            assert!(peak_bytes <= disk_bytes, "{peak_bytes} of {disk_bytes}");
        }
    }
}
