//! A file that reserves disk space for the server's next start.
//!
//! A start writes certificates and opens the state database. On a disk that a pod has filled it
//! would fail, and without the server nobody would evict the pod.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_control::polling;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

pub const FILE: &str = "ballast";

/// Two segments of the log, and a flush of the state.
const SIZE_BYTES: u64 = 64 << 20;
const RELEASE_BELOW_BYTES: u64 = SIZE_BYTES / 2;
/// The ballast must not be what fills the disk.
const CREATE_ABOVE_BYTES: u64 = 3 * SIZE_BYTES;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Includes the blocks that are reserved for root, if this is root. `None` if the file system
/// reports no sizes.
pub fn free_bytes(dir: &Path) -> Option<u64> {
    let disk = statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
    let blocks = if rustix::process::geteuid().is_root() {
        disk.f_bfree
    } else {
        disk.f_bavail
    };
    Some(blocks.saturating_mul(disk.f_frsize))
}

/// Call with the directory's lock, before the first write.
pub fn release_if_full(data_dir: &Path) {
    let is_full = free_bytes(data_dir).is_some_and(|free| free < RELEASE_BELOW_BYTES);
    if is_full && fs::remove_file(data_dir.join(FILE)).is_ok() {
        tracing::warn!(
            "the disk of {} is full: using the space that was reserved for this",
            data_dir.display()
        );
    }
}

/// Creates the ballast whenever there is room for it. Never returns.
pub async fn keep(data_dir: PathBuf) {
    loop {
        let dir = data_dir.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || create(&dir)).await {
            tracing::debug!(%error, "cannot reserve disk space");
        }
        polling::tick(CHECK_INTERVAL).await;
    }
}

fn create(data_dir: &Path) -> io::Result<()> {
    let file = data_dir.join(FILE);
    let is_complete = file.metadata().is_ok_and(|about| about.len() >= SIZE_BYTES);
    if is_complete || free_bytes(data_dir).is_none_or(|free| free < CREATE_ABOVE_BYTES) {
        return Ok(());
    }

    let file = File::options().append(true).create(true).open(file)?;
    fallocate(&file, FallocateFlags::empty(), 0, SIZE_BYTES)?;
    file.sync_all()
}
