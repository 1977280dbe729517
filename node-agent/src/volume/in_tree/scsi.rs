//! SCSI disks in sysfs. A LUN has one disk, such as `sdb`, for each path to it, and `multipathd`
//! may join them in a map.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::InTreeError;
use crate::io::{spawn_blocking, with_path};
use crate::limits::{CSI_CALL_TIMEOUT, CSI_POLL_INTERVAL, SCSI_DISK_TIMEOUT};
use crate::volume::program;

const BLOCK: &str = "/sys/class/block";
const MULTIPATH_MODULE: &str = "/sys/module/dm_multipath";

/// The kernel's names of block devices.
pub(super) type Disks = BTreeSet<String>;

/// `pattern` is `CHANNEL TARGET LUN`, with `-` for all.
pub(super) async fn scan(host: &str, pattern: String) -> Result<(), InTreeError> {
    write(format!("/sys/class/scsi_host/{host}/scan").into(), pattern).await
}

/// Waits for a disk, and for the map if there may be several paths. Their disks appear one by one,
/// and one that is mounted can no longer join the map.
pub(super) async fn await_device(
    may_be_multipath: bool,
    find: impl Fn() -> Disks,
) -> Option<PathBuf> {
    let deadline = Instant::now() + SCSI_DISK_TIMEOUT;
    loop {
        let disks = find();
        let is_late = Instant::now() >= deadline;
        let expects_map = may_be_multipath && Path::new(MULTIPATH_MODULE).exists();

        let single = disks.first().filter(|_| is_late || !expects_map).cloned();
        let device = multipath_map(&disks).or(single).map(|name| device(&name));
        let device = device.filter(|device| device.exists());
        if device.is_some() || is_late {
            return device;
        }
        sleep(CSI_POLL_INTERVAL).await;
    }
}

/// Makes the kernel forget a LUN, whose number the array may give to another volume.
///
/// A disk that is in use stays. If the agent has mounted it, that is an error: the file system is
/// still alive somewhere, so no other node may get the volume.
pub(super) async fn remove(disks: Disks, was_staged: bool) -> Result<(), InTreeError> {
    let map = multipath_map(&disks);
    let paths: Disks = map
        .iter()
        .flat_map(|map| names(format!("{BLOCK}/{map}/slaves")))
        .collect();

    for name in disks.difference(&paths).chain(&map) {
        match check_unused(&device(name)).await {
            Err(InTreeError::Busy(_)) if !was_staged => return Ok(()),
            checked => checked?,
        }
    }

    if let Some(map) = map {
        program::run(
            Command::new("multipath").arg("-f").arg(device(&map)),
            CSI_CALL_TIMEOUT,
        )
        .await?;
    }

    for disk in disks.union(&paths) {
        let delete = PathBuf::from(format!("{BLOCK}/{disk}/device/delete"));
        if delete.exists() {
            write(delete, "1".to_owned()).await?;
        }
    }
    Ok(())
}

/// Fails if the device or a partition of it is mounted in any namespace, or is part of another
/// device.
pub(super) async fn check_unused(device: &Path) -> Result<(), InTreeError> {
    let device = device.to_owned();
    let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::NONBLOCK | OFlags::CLOEXEC;

    spawn_blocking(
        move || match rustix::fs::open(&device, flags, Mode::empty()) {
            Err(Errno::BUSY) => Err(InTreeError::Busy(device)),
            _ => Ok(()),
        },
    )
    .await?
}

/// udev's links may lead to the map itself.
fn multipath_map(disks: &Disks) -> Option<String> {
    let holders = disks
        .iter()
        .flat_map(|disk| names(format!("{BLOCK}/{disk}/holders")));
    holders
        .chain(disks.iter().cloned())
        .find(|name| attribute(format!("{BLOCK}/{name}/dm/uuid")).starts_with("mpath-"))
}

fn device(name: &str) -> PathBuf {
    Path::new("/dev").join(name)
}

/// These writes wait for the storage.
async fn write(path: PathBuf, text: String) -> Result<(), InTreeError> {
    let write = move || fs::write(&path, text).map_err(|error| with_path(&path, error));
    Ok(spawn_blocking(write).await??)
}

/// Empty if the directory is gone.
pub(super) fn names(directory: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

/// Empty if the file is gone.
pub(super) fn attribute(path: String) -> String {
    fs::read_to_string(path)
        .unwrap_or_default()
        .trim_end()
        .to_owned()
}

/// The last component of where a link leads.
pub(super) fn resolve(link: String) -> Option<String> {
    Some(
        fs::canonicalize(link)
            .ok()?
            .file_name()?
            .to_str()?
            .to_owned(),
    )
}
