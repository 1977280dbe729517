//! The disk and the memory that the largest member takes.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

const MB: u64 = 1_000_000;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn ensure_free(dir: &Path, needed: u64) -> Result<()> {
    let found =
        rustix::fs::statvfs(dir).with_context(|| format!("cannot use {}", dir.display()))?;
    let free = found.f_bavail * found.f_frsize;
    ensure!(
        free >= needed,
        "this needs {} MB in {}, but {} MB are free: choose another --dir, or fewer --keys",
        needed / MB,
        dir.display(),
        free / MB
    );
    Ok(())
}

/// Leaves out mapped files, such as etcd's database, which the kernel can drop.
pub(super) fn memory(pids: &[u32]) -> Result<u64> {
    let mut largest_kib = 0;
    for pid in pids {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let mut words = status
            .split_whitespace()
            .skip_while(|word| *word != "RssAnon:");
        largest_kib = u64::max(
            largest_kib,
            words.nth(1).context("a member has exited")?.parse()?,
        );
    }
    Ok(largest_kib << 10)
}

pub(super) fn disk(dirs: &[PathBuf]) -> u64 {
    dirs.iter().map(|dir| allocated(dir)).max().unwrap_or(0)
}

/// Counts hard links once, and skips files that vanish meanwhile.
fn allocated(root: &Path) -> u64 {
    let mut blocks_by_inode = HashMap::new();
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else {
                continue;
            };
            blocks_by_inode.insert(found.ino(), found.blocks());
            dirs.extend(found.is_dir().then(|| entry.path()));
        }
    }
    blocks_by_inode.values().sum::<u64>() * BLOCK_BYTES
}

/// Samples [`disk`] until it is dropped.
pub(super) struct PeakDisk {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<u64>,
}

impl PeakDisk {
    pub(super) fn start(dirs: Vec<PathBuf>) -> Self {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut peak = 0;
            while stopped.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                peak = disk(&dirs).max(peak);
            }
            disk(&dirs).max(peak)
        });
        Self { stop, thread }
    }

    pub(super) fn bytes(self) -> u64 {
        drop(self.stop);
        self.thread.join().expect("sampling does not panic")
    }
}
