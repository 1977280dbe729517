//! SCSI disks in sysfs. A LUN has one disk, such as `sdb`, for each path to it, and `multipathd`
//! may join them in a map.
//!
//! Reading sysfs can wait for a lock that a driver holds while its storage is away. So the
//! functions that are not `async` belong on the blocking pool.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::InTreeError;
use crate::io::{blocking_at, spawn_blocking, with_path};
use crate::limits::{CSI_CALL_TIMEOUT, CSI_POLL_INTERVAL, SCSI_DISK_TIMEOUT};
use crate::volume::program;

const BLOCK: &str = "/sys/class/block";
const MULTIPATH_MODULE: &str = "/sys/module/dm_multipath";

/// The kernel's names of block devices.
pub(super) type Disks = BTreeSet<String>;

/// A LUN of one of the transports.
pub(super) trait ScsiLun: Clone + Send + Sync + 'static {
    /// Lists the disks that the kernel has for the LUN. Blocks.
    fn disks(&self) -> Disks;
}

/// The block devices of a LUN.
struct Devices {
    disks: Disks,
    /// The name of the multipath map, if the disks are joined in a map.
    map: Option<String>,
    /// The disks that the map consists of.
    paths: Disks,
}

impl Devices {
    fn of(lun: &impl ScsiLun) -> Self {
        let disks = lun.disks();
        let map = multipath_map(&disks);
        let paths = map
            .iter()
            .flat_map(|map| names(format!("{BLOCK}/{map}/slaves")))
            .collect();
        Self { disks, map, paths }
    }
}

/// `pattern` is `CHANNEL TARGET LUN`, with `-` for all.
pub(super) async fn scan(host: &str, pattern: String) -> Result<(), InTreeError> {
    write(format!("/sys/class/scsi_host/{host}/scan").into(), pattern).await
}

/// Waits for a disk, and for the map if there may be several paths. Their disks appear one by one,
/// and one that is mounted can no longer join the map.
pub(super) async fn await_device(
    lun: &impl ScsiLun,
    may_be_multipath: bool,
) -> Result<Option<PathBuf>, InTreeError> {
    let deadline = Instant::now() + SCSI_DISK_TIMEOUT;
    loop {
        let is_late = Instant::now() >= deadline;
        let lun = lun.clone();
        let find = move || usable_device(&lun.disks(), may_be_multipath && !is_late);

        let device = spawn_blocking(find).await?;
        if device.is_some() || is_late {
            return Ok(device);
        }
        sleep(CSI_POLL_INTERVAL).await;
    }
}

/// Returns the device of the disks' map. A single disk will do unless a map may still appear.
fn usable_device(disks: &Disks, may_get_map: bool) -> Option<PathBuf> {
    let name = match multipath_map(disks) {
        Some(map) => map,
        None if may_get_map && Path::new(MULTIPATH_MODULE).exists() => return None,
        None => disks.first()?.clone(),
    };
    Some(device(&name)).filter(|device| device.exists())
}

/// Makes the kernel forget a LUN, whose number the array may give to another volume.
///
/// A disk that is in use stays. If the agent has mounted it, that is an error: the file system is
/// still alive somewhere, so no other node may get the volume.
pub(super) async fn remove(lun: &impl ScsiLun, was_staged: bool) -> Result<(), InTreeError> {
    let lun = lun.clone();
    let Devices { disks, map, paths } = spawn_blocking(move || Devices::of(&lun)).await?;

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
        if blocking_at(&delete, Path::exists).await? {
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
