//! Gives a pod's network namespace a name in `/var/run/netns`, as containerd does.
//!
//! Plugins hand the path to their daemon, which runs in a pod that mounts this directory and cannot
//! see the node's `/proc`. The bind mount keeps the namespace alive until [`remove`].
//!
//! All calls run on the blocking pool. Mounts share one lock in the kernel, and an unmount waits for
//! a grace period of RCU.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind, unmount};

use crate::io::blocking_at;

const DIRECTORY: &str = "/var/run/netns";
/// `NSFS_MAGIC` of `statfs`.
const NSFS: u64 = 0x6e73_6673;

/// Returns the path that names the network namespace of a pod.
pub(super) fn path(pod_uid: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("cni-{pod_uid}"))
}

/// Binds the namespace file `source` to `path`.
pub(super) async fn create(source: &Path, path: &Path) -> io::Result<()> {
    // The pod's previous sandbox leaves its name behind if a DEL has failed.
    remove(path).await?;

    // Two jobs: if this future is dropped, a late mount must fail once the name is removed.
    blocking_at(path, make_mount_point).await??;
    let source = source.to_owned();
    Ok(blocking_at(path, move |path| mount_bind(source, path)).await??)
}

/// Whether `path` still leads to a namespace. After a reboot it does not.
pub(super) async fn exists(path: &Path) -> io::Result<bool> {
    blocking_at(path, is_namespace).await
}

/// Removes the name `path`. Succeeds if there is no such name.
pub(super) async fn remove(path: &Path) -> io::Result<()> {
    blocking_at(path, unmount_and_unlink).await?
}

fn make_mount_point(path: &Path) -> io::Result<()> {
    fs::create_dir_all(DIRECTORY)?;
    File::create_new(path).map(drop)
}

fn is_namespace(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|filesystem| u64::try_from(filesystem.f_type) == Ok(NSFS))
}

fn unmount_and_unlink(path: &Path) -> io::Result<()> {
    if is_namespace(path) {
        unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }

    // Unlinking the mount point also detaches the copies in other mount namespaces.
    match rustix::fs::unlink(path) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
