//! Mounts `/proc`, `/sys` and volumes in a container's root, and masks paths or makes them
//! read-only.
//!
//! Runs in the child. Every mount point is resolved to a descriptor inside the root and mounted on
//! with `move_mount`, because a hostile image or volume may contain symlinks to the node's files.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags, mkdirat, openat, openat2};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create,
    fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};

use super::paths::{self, Target, open_directory};
use super::pod_mounts::PodMounts;
use super::prepare::Prepared;
use super::volumes::PreparedMount;
use crate::runtime::sys::{MountAttributes, set_mount_attributes};

const MOVE: MoveMountFlags =
    MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH.union(MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH);

/// Attaches a detached mount to `target`.
pub(super) fn attach(tree: impl AsFd, target: impl AsFd) -> Result<(), Errno> {
    move_mount(tree.as_fd(), c"", target.as_fd(), c"", MOVE)
}

/// Opens or creates a directory directly below the root. A symlink is rejected: with `/proc` linked
/// into a volume, another container could replace the procfs that the runtime relies on
/// (CVE-2019-19921, CVE-2023-27561, CVE-2023-28642).
pub(super) fn real_directory(root: BorrowedFd<'_>, name: &CStr) -> Result<OwnedFd, Errno> {
    match mkdirat(root, name, Mode::from_raw_mode(0o755)) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error),
    }

    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat2(
        root,
        name,
        flags,
        Mode::empty(),
        ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS,
    )
}

pub(super) fn new_mount(
    kind: &CStr,
    options: &[(&CStr, &CStr)],
    attributes: MountAttrFlags,
) -> Result<OwnedFd, Errno> {
    let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    for (key, value) in options {
        fsconfig_set_string(&context, *key, *value)?;
    }
    fsconfig_create(&context)?;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

pub(super) const NO_SUID_DEV_EXEC: MountAttrFlags = MountAttrFlags::MOUNT_ATTR_NOSUID
    .union(MountAttrFlags::MOUNT_ATTR_NODEV)
    .union(MountAttrFlags::MOUNT_ATTR_NOEXEC);

pub(super) fn mount_proc(root: BorrowedFd<'_>) -> Result<(), Errno> {
    attach(
        new_mount(c"proc", &[], NO_SUID_DEV_EXEC)?,
        real_directory(root, c"proc")?,
    )
}

pub(super) fn mount_sys(
    root: BorrowedFd<'_>,
    privileged: bool,
    prepared: &Prepared,
) -> Result<(), Errno> {
    let attributes = if privileged {
        NO_SUID_DEV_EXEC
    } else {
        NO_SUID_DEV_EXEC.union(MountAttrFlags::MOUNT_ATTR_RDONLY)
    };
    let target = real_directory(root, c"sys")?;
    attach(new_mount(c"sysfs", &[], attributes)?, &target)?;

    // Shows the container its own cgroup as the root. The hierarchies of v1 are bind-mounted like
    // volumes.
    if prepared.is_unified {
        let target = paths::open_in(root, c"sys/fs/cgroup", OFlags::PATH | OFlags::DIRECTORY)?;
        match &prepared.node_cgroups {
            Some(tree) => attach(tree, target)?,
            None => attach(new_mount(c"cgroup2", &[], attributes)?, target)?,
        }
    }
    Ok(())
}

/// The group `tty` of terminals.
pub(super) const TTY_GROUP: u32 = 5;
pub(super) const NO_SUID_EXEC: MountAttrFlags =
    MountAttrFlags::MOUNT_ATTR_NOSUID.union(MountAttrFlags::MOUNT_ATTR_NOEXEC);

/// A detached, non-recursive bind mount of `fd`.
pub(super) fn clone_of(fd: BorrowedFd<'_>) -> Result<OwnedFd, Errno> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    open_tree(fd, c"", flags)
}

const PROC_SUPER_MAGIC: i64 = 0x9fa0;
/// The files in `/proc` that a volume may cover, as with runc. They only inform, and lxcfs replaces
/// them to show a container its own limits.
const COVERABLE: [&str; 9] = [
    "proc/cpuinfo",
    "proc/diskstats",
    "proc/loadavg",
    "proc/meminfo",
    "proc/slabinfo",
    "proc/stat",
    "proc/swaps",
    "proc/sys/crypto/fips_enabled",
    "proc/uptime",
];

pub(super) fn attach_volume(root: BorrowedFd<'_>, mount: &PreparedMount) -> Result<(), Errno> {
    let target = mount.make_mount_point(root, &mount.target)?;

    // Going by the text is safe, because `/proc` is no symlink and these files are none.
    if COVERABLE
        .iter()
        .any(|file| mount.target.relative().as_os_str() == *file)
    {
        return attach(&mount.tree, target);
    }
    if mount.target.relative().as_os_str() == "proc" && is_root_of_procfs(&mount.tree)? {
        return attach(&mount.tree, target);
    }
    attach_outside_proc(&mount.tree, target)
}

/// Such as the node's `/proc`, which fakes nothing. A directory inside of one could.
fn is_root_of_procfs(tree: &OwnedFd) -> Result<bool, Errno> {
    const PROC_ROOT_INODE: u64 = 1;
    Ok(rustix::fs::fstatfs(tree)?.f_type == PROC_SUPER_MAGIC
        && rustix::fs::fstat(tree)?.st_ino == PROC_ROOT_INODE)
}

pub(super) fn attach_outside_proc(tree: &OwnedFd, target: OwnedFd) -> Result<(), Errno> {
    // A volume over /proc could fake files that the runtime writes to, such as /proc/self/attr/exec
    // (CVE-2019-16884, CVE-2025-52881). Checked on the descriptor, because a symlink in the image
    // may lead there.
    if rustix::fs::fstatfs(&target)?.f_type == PROC_SUPER_MAGIC {
        return Err(Errno::PERM);
    }
    attach(tree, target)
}

/// Covers `target` with an empty directory or a null device. The device is the one from
/// [`super::devices`], not the container's path `/dev/null`, which an image could replace by a symlink
/// to unmask the file (CVE-2025-31133).
pub(super) fn mask(root: BorrowedFd<'_>, target: &Target) -> Result<(), Errno> {
    let Some(found) = existing(root, target)? else {
        return Ok(());
    };

    let cover = if paths::is_directory(&found)? {
        open_directory(PodMounts::EMPTY)?
    } else {
        openat(
            open_directory(PodMounts::DEVICES)?,
            c"null",
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )?
    };
    attach(clone_of(cover.as_fd())?, found)
}

/// Mounts a directory on itself, so that it stays writable when the root becomes read-only. An
/// image cannot exempt its whole root this way, not even through a symlink.
pub(super) fn keep_writable(root: BorrowedFd<'_>, target: &Target) -> Result<(), Errno> {
    let found = existing(root, target)
        .and_then(|found| found.map_or_else(|| paths::make_directory(root, target), Ok));
    let found = match found {
        // No directory can be there. The container may never use the path.
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG) => return Ok(()),
        found => found?,
    };

    let identity = |fd| rustix::fs::fstat(fd).map(|status| (status.st_dev, status.st_ino));
    if identity(found.as_fd())? == identity(root)? {
        Ok(())
    } else {
        attach(clone_of(found.as_fd())?, &found)
    }
}

pub(super) fn make_read_only(root: BorrowedFd<'_>, target: &Target) -> io::Result<()> {
    let Some(found) = existing(root, target)? else {
        return Ok(());
    };
    let tree = clone_of(found.as_fd())?;
    set_mount_attributes(tree.as_fd(), MountAttributes::READ_ONLY)?;
    Ok(attach(tree, found)?)
}

pub(super) fn existing(root: BorrowedFd<'_>, target: &Target) -> Result<Option<OwnedFd>, Errno> {
    match paths::find(root, target) {
        Ok(found) => Ok(Some(found)),
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        Err(error) => Err(error),
    }
}
