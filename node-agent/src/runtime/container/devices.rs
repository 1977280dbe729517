//! A container's `/dev`.
//!
//! It is a tmpfs with device nodes of its own, never the node's, whose names, modes and owners the
//! container could change. The shim fills it, because root in a user namespace cannot create
//! devices. The cgroup's rules decide which devices open, as in runc.
//!
//! A machine without such rules relies on `nodev` instead. `/dev` then has that flag like all that
//! a container can write to, and each device is a bind mount from a tmpfs that is out of its reach.
//!
//! An agent in a user namespace cannot create devices. It binds the node's standard ones, which no
//! id of the namespace owns.

#![allow(clippy::disallowed_methods)]

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, FileType, Gid, Mode, OFlags, Uid, chmodat, chownat, makedev, mknodat, openat,
    symlinkat,
};
use rustix::io::Errno;
use rustix::mount::{MountAttrFlags, OpenTreeFlags, open_tree};

use super::filesystems::{
    NO_SUID_DEV_EXEC, NO_SUID_EXEC, attach, attach_outside_proc, clone_of, new_mount,
    real_directory,
};
use super::paths::{self, Target, open_directory};
use super::pod_mounts::PodMounts;
use super::users::UserNamespace;
use crate::io::id_map;
use crate::runtime::plan::{ContainerPlan, Device};

/// Name, major and minor number.
const STANDARD: [(&str, u32, u32); 6] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];
const LINKS: [(&str, &str); 5] = [
    ("/proc/self/fd", "fd"),
    ("/proc/self/fd/0", "stdin"),
    ("/proc/self/fd/1", "stdout"),
    ("/proc/self/fd/2", "stderr"),
    ("pts/ptmx", "ptmx"),
];
/// Besides the above, what a privileged container does not get of the node's `/dev`.
const NOT_COPIED: [&str; 7] = [
    "console",
    "mqueue",
    "pts",
    "shm",
    ".lxc",
    ".lxd-mounts",
    ".udev",
];
/// Read and write access for others.
const PUBLIC: u32 = 0o006;
const ENTRY: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The detached mounts from which the child makes its `/dev`.
pub(super) struct Devices {
    dev: OwnedFd,
    /// The standard devices, and by [`node_name`] those of the plan, which may lie anywhere.
    sources: OwnedFd,
    is_nodev: bool,
}

impl Devices {
    /// Runs in the shim.
    pub(super) fn prepare(
        plan: &ContainerPlan,
        users: Option<&UserNamespace>,
        is_nodev: bool,
    ) -> io::Result<Self> {
        if id_map::is_rootless() {
            return Self::of_the_node(plan);
        }

        let sources = new_mount(
            c"tmpfs",
            &[(c"mode", c"700"), (c"size", c"4k")],
            NO_SUID_EXEC,
        )?;
        for device in standard() {
            make_node(sources.as_fd(), device.path.as_path(), &device)?;
        }
        for (index, device) in plan.devices.iter().enumerate() {
            make_node(sources.as_fd(), node_name(index).as_c_str(), device)?;
        }

        let mut flags = MountAttrFlags::MOUNT_ATTR_NOSUID;
        flags.set(MountAttrFlags::MOUNT_ATTR_NODEV, is_nodev);
        let dev = new_mount(c"tmpfs", &[(c"mode", c"755"), (c"size", c"65536k")], flags)?;
        for (to, name) in LINKS {
            symlinkat(to, &dev, name)?;
        }
        // With `nodev`, these only serve as mount points.
        for device in standard() {
            make_node(dev.as_fd(), device.path.as_path(), &device)?;
        }
        if plan.privileged {
            copy_from_node(dev.as_fd(), users.is_some())?;
        }

        for tree in [&dev, &sources] {
            users.map_or(Ok(()), |users| users.map(tree.as_fd()))?;
        }
        Ok(Self {
            dev,
            sources,
            is_nodev,
        })
    }

    fn of_the_node(plan: &ContainerPlan) -> io::Result<Self> {
        if !plan.devices.is_empty() {
            return Err(io::Error::other(
                "a node without root cannot pass devices to containers",
            ));
        }

        // Recursive, because the mounts below it are locked to it.
        let flags = OpenTreeFlags::OPEN_TREE_CLONE
            | OpenTreeFlags::OPEN_TREE_CLOEXEC
            | OpenTreeFlags::AT_RECURSIVE;
        let sources = open_tree(CWD, "/dev", flags)?;

        let dev = new_mount(
            c"tmpfs",
            &[(c"mode", c"755"), (c"size", c"65536k")],
            MountAttrFlags::MOUNT_ATTR_NOSUID,
        )?;
        for (to, name) in LINKS {
            symlinkat(to, &dev, name)?;
        }
        for (name, ..) in STANDARD {
            mknodat(&dev, name, FileType::RegularFile, Mode::empty(), 0)?;
        }
        Ok(Self {
            dev,
            sources,
            is_nodev: true,
        })
    }

    /// Mounts `/dev` and what lies in it. Returns `/dev/null`, open for reading. Runs in the child.
    pub(super) fn mount(
        &self,
        root: BorrowedFd<'_>,
        pts: &OwnedFd,
        shm: &OwnedFd,
        has_terminal: bool,
    ) -> Result<OwnedFd, Errno> {
        let dev = self.dev.as_fd();
        attach(dev, real_directory(root, c"dev")?)?;
        attach(&self.sources, open_directory(PodMounts::DEVICES)?)?;

        for (name, ..) in STANDARD.iter().filter(|_| self.is_nodev) {
            let source = openat(&self.sources, *name, ENTRY, Mode::empty())?;
            attach(
                clone_of(source.as_fd())?,
                openat(dev, *name, ENTRY, Mode::empty())?,
            )?;
        }

        attach(pts, real_directory(dev, c"pts")?)?;
        attach(shm, real_directory(dev, c"shm")?)?;
        attach(
            new_mount(c"mqueue", &[], NO_SUID_DEV_EXEC)?,
            real_directory(dev, c"mqueue")?,
        )?;

        // Init systems write there. The container's terminal is the first of a new devpts instance.
        if has_terminal {
            let terminal = openat(pts, c"0", ENTRY, Mode::empty())?;
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            attach(
                clone_of(terminal.as_fd())?,
                openat(dev, c"console", flags, Mode::empty())?,
            )?;
        }

        openat(
            dev,
            c"null",
            OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )
    }

    /// Bind-mounts one of the plan's devices. Runs in the child, after [`Self::mount`].
    pub(super) fn attach(
        &self,
        root: BorrowedFd<'_>,
        name: &CStr,
        target: &Target,
    ) -> Result<(), Errno> {
        let source = openat(&self.sources, name, ENTRY, Mode::empty())?;

        attach_outside_proc(&clone_of(source.as_fd())?, paths::make_file(root, target)?)
    }
}

/// The name of one of the plan's devices for [`Devices::attach`].
pub(super) fn node_name(index: usize) -> CString {
    CString::new(index.to_string()).expect("invariant: a number has no NUL")
}

/// Returns the standard devices, with paths that are relative to `/dev`.
fn standard() -> [Device; STANDARD.len()] {
    STANDARD.map(|(name, major, minor)| Device {
        path: name.into(),
        is_block: false,
        major,
        minor,
        mode: 0o666,
        uid: 0,
        gid: 0,
        may_read: true,
        may_write: true,
    })
}

/// The further devices of a privileged container: those that the node has now.
pub(super) fn of_node() -> io::Result<Vec<Device>> {
    let is_own = |name: &str| {
        NOT_COPIED.contains(&name)
            || STANDARD.iter().any(|(own, ..)| *own == name)
            || LINKS.iter().any(|(_, own)| *own == name)
    };

    let mut devices = Vec::new();
    for entry in std::fs::read_dir("/dev")? {
        let entry = entry?;
        if is_own(&entry.file_name().to_string_lossy()) || entry.file_type()?.is_symlink() {
            continue;
        }
        match Device::all_at(&entry.path(), entry.path()) {
            Ok(found) => devices.extend(found),
            // It has just been unplugged.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(devices)
}

fn copy_from_node(dev: BorrowedFd<'_>, has_own_users: bool) -> io::Result<()> {
    // The copies belong to the pod's root, who must not get what the node keeps from other users.
    let is_offered = |device: &Device| !has_own_users || device.mode & PUBLIC == PUBLIC;

    for device in of_node()?.into_iter().filter(is_offered) {
        let relative = device.path.strip_prefix("/dev").unwrap_or(&device.path);
        if let Some(parent) = Path::new("/")
            .join(relative)
            .parent()
            .and_then(Target::parse)
        {
            paths::make_directory_like(dev, &parent)?;
        }
        make_node(dev, relative, &device)?;
    }
    Ok(())
}

fn make_node(
    directory: BorrowedFd<'_>,
    path: impl rustix::path::Arg + Copy,
    device: &Device,
) -> Result<(), Errno> {
    let kind = if device.is_block {
        FileType::BlockDevice
    } else {
        FileType::CharacterDevice
    };
    let mode = Mode::from_raw_mode(device.mode);
    let (owner, group) = (Uid::from_raw(device.uid), Gid::from_raw(device.gid));

    mknodat(
        directory,
        path,
        kind,
        mode,
        makedev(device.major, device.minor),
    )?;
    chownat(directory, path, Some(owner), Some(group), AtFlags::empty())?;
    // Overrides the umask.
    chmodat(directory, path, mode, AtFlags::empty())
}
