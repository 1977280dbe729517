//! Changes mount attributes and freezes file systems.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use rustix::ioctl::{NoArg, Opcode, ioctl, opcode};

use super::check;

/// Syncs the file system that contains `on` and blocks all writes to it until [`thaw_filesystem`].
pub fn freeze_filesystem(on: BorrowedFd<'_>) -> io::Result<()> {
    const FIFREEZE: Opcode = opcode::read_write::<c_int>(b'X', 119);
    // SAFETY: the kernel ignores the argument, although the opcode declares one.
    Ok(unsafe { ioctl(on, NoArg::<FIFREEZE>::new()) }?)
}

/// Reverts [`freeze_filesystem`].
pub fn thaw_filesystem(on: BorrowedFd<'_>) -> io::Result<()> {
    const FITHAW: Opcode = opcode::read_write::<c_int>(b'X', 120);
    // SAFETY: the kernel ignores the argument, although the opcode declares one.
    Ok(unsafe { ioctl(on, NoArg::<FITHAW>::new()) }?)
}

/// The changes that [`set_mount_attributes`] makes.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::runtime) struct MountAttributes {
    /// `MOUNT_ATTR_…` bits to set.
    pub(in crate::runtime) set: u64,
    /// `MOUNT_ATTR_…` bits to clear.
    pub(in crate::runtime) clear: u64,
    /// `MS_PRIVATE`, `MS_SLAVE`, `MS_SHARED` or 0.
    pub(in crate::runtime) propagation: u64,
    pub(in crate::runtime) recursive: bool,
}

impl MountAttributes {
    /// This attribute is not recursive.
    pub(in crate::runtime) const READ_ONLY: Self = Self {
        set: libc::MOUNT_ATTR_RDONLY,
        clear: 0,
        propagation: 0,
        recursive: false,
    };
    /// This attribute is not recursive.
    pub(in crate::runtime) const NODEV: Self = Self {
        set: libc::MOUNT_ATTR_NODEV,
        ..Self::READ_ONLY
    };
    /// Recursive: mounts and unmounts do not propagate in either direction.
    pub(in crate::runtime) const PRIVATE: Self = Self {
        set: 0,
        clear: 0,
        propagation: libc::MS_PRIVATE,
        recursive: true,
    };
}

/// `mount_setattr` on the mount that `mount` refers to.
pub(in crate::runtime) fn set_mount_attributes(
    mount: BorrowedFd<'_>,
    attributes: MountAttributes,
) -> io::Result<()> {
    let MountAttributes {
        set,
        clear,
        propagation,
        recursive,
    } = attributes;
    let argument = libc::mount_attr {
        attr_set: set,
        attr_clr: clear,
        propagation,
        userns_fd: 0,
    };
    change(
        mount,
        &argument,
        if recursive { libc::AT_RECURSIVE } else { 0 },
    )
}

/// Translates the owners of all files in a detached mount by the ids of a user namespace.
pub(in crate::runtime) fn map_users_of_mount(
    mount: BorrowedFd<'_>,
    users: BorrowedFd<'_>,
) -> io::Result<()> {
    let userns_fd = u64::from(users.as_raw_fd().cast_unsigned());
    let argument = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_IDMAP,
        attr_clr: 0,
        propagation: 0,
        userns_fd,
    };
    change(mount, &argument, 0)
}

fn change(mount: BorrowedFd<'_>, argument: &libc::mount_attr, flags: c_int) -> io::Result<()> {
    let flags = flags | libc::AT_EMPTY_PATH;
    // SAFETY: `argument` is a valid `mount_attr` of the size given and outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            std::ptr::from_ref(argument),
            size_of::<libc::mount_attr>(),
        )
    };
    check(result).map(drop)
}
