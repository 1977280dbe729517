//! Project quotas, as ext4 and XFS have them.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use rustix::ioctl::{Getter, Opcode, Setter, ioctl, opcode};

const PRJQUOTA: c_int = 2;
const FS_XFLAG_PROJINHERIT: u32 = 0x200;
/// The unit of limits.
pub(crate) const BLOCK_BYTES: u64 = 1024;

/// `struct if_dqblk`.
#[repr(C)]
#[derive(Default)]
pub(crate) struct Quota {
    pub limit_blocks: u64,
    soft_limit_blocks: u64,
    pub used_bytes: u64,
    inode_limits: [u64; 2],
    pub used_inodes: u64,
    deadlines: [u64; 2],
    valid: u32,
}

/// `struct fsxattr`.
#[repr(C)]
pub(crate) struct Attributes {
    flags: u32,
    extents: [u32; 2],
    pub project: u32,
    rest: [u32; 3],
}

pub(crate) fn attributes(file: BorrowedFd<'_>) -> io::Result<Attributes> {
    const FS_IOC_FSGETXATTR: Opcode = opcode::read::<Attributes>(b'X', 31);
    // SAFETY: the kernel fills a whole `fsxattr`.
    Ok(unsafe { ioctl(file, Getter::<FS_IOC_FSGETXATTR, Attributes>::new()) }?)
}

/// Puts a directory into a project, with all that is created in it from now on.
pub(crate) fn assign(directory: BorrowedFd<'_>, project: u32) -> io::Result<()> {
    const FS_IOC_FSSETXATTR: Opcode = opcode::write::<Attributes>(b'X', 32);
    let mut new = attributes(directory)?;
    new.project = project;
    new.flags |= FS_XFLAG_PROJINHERIT;

    // SAFETY: the kernel only reads an `fsxattr`.
    Ok(unsafe { ioctl(directory, Setter::<FS_IOC_FSSETXATTR, _>::new(new)) }?)
}

/// Reads the quota of a project in the file system that contains `on`.
pub(crate) fn quota(on: BorrowedFd<'_>, project: u32) -> io::Result<Quota> {
    match control(on, libc::Q_GETQUOTA, project, Quota::default()) {
        // XFS has no entry for an unused project.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Quota::default()),
        result => result,
    }
}

/// 0 removes the limit.
pub(crate) fn set_limit(on: BorrowedFd<'_>, project: u32, limit_blocks: u64) -> io::Result<()> {
    let quota = Quota {
        limit_blocks,
        valid: libc::QIF_BLIMITS,
        ..Quota::default()
    };
    control(on, libc::Q_SETQUOTA, project, quota).map(drop)
}

fn control(
    on: BorrowedFd<'_>,
    command: c_int,
    project: u32,
    mut quota: Quota,
) -> io::Result<Quota> {
    let command = (command << 8) | PRJQUOTA;
    // SAFETY: both commands of this file take an `if_dqblk`, which outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_quotactl_fd,
            on.as_raw_fd(),
            command,
            project,
            &raw mut quota,
        )
    };
    super::check(result).map(|_| quota)
}
