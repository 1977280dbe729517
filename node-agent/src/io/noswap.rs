//! Keeps Secrets and tokens out of swap, with a tmpfs of the option `noswap` (Linux 6.4).
//!
//! The node's `/run` lacks that option, and a remount cannot add it. One tmpfs serves all pods,
//! because each mount of the node slows every start of a container.
//!
//! Older kernels get a ramfs, which never swaps either. It has no size limit, but only the agent
//! writes to it.

#![allow(clippy::disallowed_methods)]

use std::ffi::CStr;
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::directory::{is_mounted, make_own};
use super::machine::{has_swap, has_user_namespaces, mount_has_tag};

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
    // Pods with `hostUsers: false` need an id-mapped mount, which a ramfs cannot give them.
    let may_use_ramfs = has_swap() && !has_user_namespaces();
    mount_unswappable(may_use_ramfs, |kind, options| {
        mount(kind, &directory, kind, flags, options)
    })
}

fn mount_unswappable(
    may_use_ramfs: bool,
    mut mount: impl FnMut(&str, &CStr) -> rustix::io::Result<()>,
) -> io::Result<()> {
    match mount("tmpfs", c"mode=700,noswap") {
        Err(Errno::INVAL) if may_use_ramfs => Ok(mount("ramfs", c"mode=700")?),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_without_noswap_gets_a_ramfs() {
        for (has_noswap, expected) in [(true, "tmpfs"), (false, "ramfs")] {
            let mut mounted = String::new();
            let kernel = |kind: &str, options: &CStr| {
                if !has_noswap && options.to_string_lossy().contains("noswap") {
                    return Err(Errno::INVAL);
                }
                mounted.push_str(kind);
                Ok(())
            };

            mount_unswappable(true, kernel).unwrap();
            assert_eq!(mounted, expected);
        }
    }
}
