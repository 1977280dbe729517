//! Keeps Secrets and tokens out of swap, with a tmpfs of the option `noswap` (Linux 6.4).
//!
//! The node's `/run` lacks that option, and a remount cannot add it. One tmpfs serves all pods,
//! because each mount of the node slows every start of a container.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::directory::{is_mounted, make_own};
use super::machine::mount_has_tag;

/// Parent of the pods' volumes that must not reach a disk.
pub(crate) fn volumes_dir(run_dir: &Path) -> PathBuf {
    run_dir.join("volumes")
}

/// Mounts the tmpfs, unless that would cut pods off from the updates of their volumes.
pub(crate) fn mount_volumes(run_dir: &Path) -> io::Result<()> {
    let directory = volumes_dir(run_dir);
    if is_mounted(&directory) {
        return Ok(());
    }
    make_own(&directory, 0o700)?;

    if std::fs::read_dir(&directory)?.next().is_some() {
        return Err(io::Error::other(
            "pods of an earlier release use the directory; a reboot ends that",
        ));
    }
    // systemd gives each start of a sandboxed unit a new slave mount namespace.
    if mount_has_tag(&directory, "master")? {
        return Err(io::Error::other(
            "the next agent would not see this mount namespace",
        ));
    }

    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    match mount("tmpfs", &directory, "tmpfs", flags, c"mode=700,noswap") {
        Err(Errno::INVAL) => Err(io::Error::other("noswap needs Linux 6.4, and root")),
        mounted => Ok(mounted?),
    }
}

/// Undoes [`mount_volumes`].
pub(crate) fn unmount_volumes(run_dir: &Path) -> io::Result<()> {
    let directory = volumes_dir(run_dir);
    if is_mounted(&directory) {
        unmount(&directory, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    Ok(())
}
