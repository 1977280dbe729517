//! Gives a pod's network namespace a name in `/var/run/netns`, as containerd does.
//!
//! Plugins hand the path to their daemon, which runs in a pod that mounts this directory and cannot
//! see the node's `/proc`. The bind mount keeps the namespace alive until [`remove`].

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind, unmount};

const DIRECTORY: &str = "/var/run/netns";
/// `NSFS_MAGIC` of `statfs`.
const NSFS: u64 = 0x6e73_6673;

pub(super) fn path(pod_uid: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("cni-{pod_uid}"))
}

/// Binds the namespace file `source` to `path`.
pub(super) fn create(source: &Path, path: &Path) -> io::Result<()> {
    // The pod's previous sandbox leaves its name behind if a DEL has failed.
    remove(path)?;

    fs::create_dir_all(DIRECTORY)?;
    File::create_new(path)?;
    Ok(mount_bind(source, path)?)
}

/// Whether `path` still leads to a namespace. After a reboot it does not.
pub(super) fn exists(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|filesystem| u64::try_from(filesystem.f_type) == Ok(NSFS))
}

/// Idempotent.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    if exists(path) {
        unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }

    // Unlinking the mount point also detaches the copies in other mount namespaces.
    match rustix::fs::unlink(path) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
