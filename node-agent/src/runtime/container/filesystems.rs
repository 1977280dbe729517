//! Mounts `/proc`, `/sys`, `/dev` and volumes in a container's root, and masks paths or makes them
//! read-only.
//!
//! Runs in the child. Every mount point is resolved to a descriptor inside the root and mounted on
//! with `move_mount`, because a hostile image or volume may contain symlinks to the node's files.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Uid, chmodat, chownat, mkdirat, mknodat,
    openat, openat2, symlinkat,
};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create,
    fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};

use super::paths::{self, Target, open_directory};
use super::pod_mounts::PodMounts;
use super::prepare::{Devices, Prepared};
use super::volumes::PreparedMount;
use crate::runtime::plan::Device;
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
fn real_directory(root: BorrowedFd<'_>, name: &CStr) -> Result<OwnedFd, Errno> {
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

const NO_SUID_DEV_EXEC: MountAttrFlags = MountAttrFlags::MOUNT_ATTR_NOSUID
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
    is_unified: bool,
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
    if is_unified {
        let target = paths::open_in(root, c"sys/fs/cgroup", OFlags::PATH | OFlags::DIRECTORY)?;
        attach(new_mount(c"cgroup2", &[], attributes)?, target)?;
    }
    Ok(())
}

/// Name, major and minor number.
const NODES: [(&CStr, u32, u32); 6] = [
    (c"null", 1, 3),
    (c"zero", 1, 5),
    (c"full", 1, 7),
    (c"random", 1, 8),
    (c"urandom", 1, 9),
    (c"tty", 5, 0),
];
const LINKS: [(&CStr, &CStr); 5] = [
    (c"/proc/self/fd", c"fd"),
    (c"/proc/self/fd/0", c"stdin"),
    (c"/proc/self/fd/1", c"stdout"),
    (c"/proc/self/fd/2", c"stderr"),
    (c"pts/ptmx", c"ptmx"),
];
/// The group `tty` of terminals.
pub(super) const TTY_GROUP: u32 = 5;
pub(super) const NO_SUID_EXEC: MountAttrFlags =
    MountAttrFlags::MOUNT_ATTR_NOSUID.union(MountAttrFlags::MOUNT_ATTR_NOEXEC);

/// Mounts `/dev` and returns `/dev/null`, open for reading.
pub(super) fn mount_dev(root: BorrowedFd<'_>, prepared: &Prepared) -> Result<OwnedFd, Errno> {
    let target = real_directory(root, c"dev")?;
    match &prepared.devices {
        // Privileged: the node's /dev with the pod's pts, shm and mqueue.
        Devices::Node(dev) => {
            attach(dev, target)?;
            fill_dev(dev.as_fd(), prepared)
        }
        Devices::Own(nodes) => {
            let dev = new_mount(
                c"tmpfs",
                &[(c"mode", c"755"), (c"size", c"65536k")],
                NO_SUID_DEV_EXEC,
            )?;
            attach(&dev, target)?;
            add_nodes(dev.as_fd(), nodes)?;
            for (to, name) in LINKS {
                symlinkat(to, &dev, name)?;
            }
            fill_dev(dev.as_fd(), prepared)
        }
    }
}

fn fill_dev(dev: BorrowedFd<'_>, prepared: &Prepared) -> Result<OwnedFd, Errno> {
    attach(&prepared.pts, real_directory(dev, c"pts")?)?;
    attach(&prepared.shm, real_directory(dev, c"shm")?)?;
    attach(
        new_mount(c"mqueue", &[], NO_SUID_DEV_EXEC)?,
        real_directory(dev, c"mqueue")?,
    )?;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(dev, c"null", flags, Mode::empty())
}

/// Creates the container's device nodes instead of bind-mounting the node's, whose mode and owner
/// the container could change. They are on a tmpfs that is not reachable from the container. Runs
/// in the shim, because root in a user namespace cannot create devices.
pub(super) fn make_nodes(more: &[Device]) -> Result<OwnedFd, Errno> {
    let nodes = new_mount(
        c"tmpfs",
        &[(c"mode", c"700"), (c"size", c"4k")],
        NO_SUID_EXEC,
    )?;
    let mode = Mode::from_raw_mode(0o666);
    for (name, major, minor) in NODES {
        mknodat(
            &nodes,
            name,
            FileType::CharacterDevice,
            mode,
            rustix::fs::makedev(major, minor),
        )?;
        // Overrides the umask.
        chmodat(&nodes, name, mode, AtFlags::empty())?;
    }
    for (index, device) in more.iter().enumerate() {
        let kind = if device.is_block {
            FileType::BlockDevice
        } else {
            FileType::CharacterDevice
        };
        let (name, mode) = (node_name(index), Mode::from_raw_mode(device.mode));
        mknodat(
            &nodes,
            &name,
            kind,
            mode,
            rustix::fs::makedev(device.major, device.minor),
        )?;
        chownat(
            &nodes,
            &name,
            Some(Uid::from_raw(device.uid)),
            Some(Gid::from_raw(device.gid)),
            AtFlags::empty(),
        )?;
        chmodat(&nodes, &name, mode, AtFlags::empty())?;
    }
    Ok(nodes)
}

/// The name that [`make_nodes`] gives to one of the plan's devices.
pub(super) fn node_name(index: usize) -> CString {
    CString::new(index.to_string()).expect("invariant: a number has no NUL")
}

/// Bind-mounts one of the plan's devices.
pub(super) fn attach_device(
    root: BorrowedFd<'_>,
    name: &CStr,
    target: &Target,
) -> Result<(), Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let node = openat(
        open_directory(PodMounts::DEVICES)?,
        name,
        flags,
        Mode::empty(),
    )?;
    attach_outside_proc(&clone_of(node.as_fd())?, paths::make_file(root, target)?)
}

/// Bind-mounts each device node to a file in `/dev`, which itself is `nodev`. So a container cannot
/// create a device where it could open it.
fn add_nodes(dev: BorrowedFd<'_>, nodes: &OwnedFd) -> Result<(), Errno> {
    attach(nodes, open_directory(PodMounts::DEVICES)?)?;
    for (name, ..) in NODES {
        let node = openat(
            nodes,
            name,
            OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        let flags =
            OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let target = openat(dev, name, flags, Mode::from_raw_mode(0o666))?;
        attach(clone_of(node.as_fd())?, target)?;
    }
    Ok(())
}

/// A detached, non-recursive bind mount of `fd`.
fn clone_of(fd: BorrowedFd<'_>) -> Result<OwnedFd, Errno> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    open_tree(fd, c"", flags)
}

const PROC_SUPER_MAGIC: i64 = 0x9fa0;

pub(super) fn attach_volume(root: BorrowedFd<'_>, mount: &PreparedMount) -> Result<(), Errno> {
    attach_outside_proc(&mount.tree, mount.make_mount_point(root, &mount.target)?)
}

fn attach_outside_proc(tree: &OwnedFd, target: OwnedFd) -> Result<(), Errno> {
    // A volume over /proc could fake files that the runtime writes to, such as /proc/self/attr/exec
    // (CVE-2019-16884, CVE-2025-52881). Checked on the descriptor, because a symlink in the image
    // may lead there.
    if rustix::fs::fstatfs(&target)?.f_type == PROC_SUPER_MAGIC {
        return Err(Errno::PERM);
    }
    attach(tree, target)
}

/// Covers `target` with an empty directory or a null device. The device is the one from
/// [`make_nodes`], not the container's path `/dev/null`, which an image could replace by a symlink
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
