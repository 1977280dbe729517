//! Project quotas, as ext4 and XFS have them. [`crate::volume::quota`] limits volumes with them.
//!
//! A project is a number that each inode carries. The file system adds up the blocks and inodes of
//! each project, and refuses a write that would exceed the project's limit. Project 0 holds the
//! files that were never assigned.
//!
//! Reading or setting a quota takes `CAP_SYS_ADMIN`, a file system that has project quotas turned
//! on, and Linux 5.14 for `quotactl_fd`.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use rustix::ioctl::{Getter, Opcode, Setter, ioctl, opcode};

/// The unit of limits, whatever the block size of the file system is.
pub(crate) const BLOCK_BYTES: u64 = 1024;

/// The type of quota that counts by project, instead of by user or group.
const PRJQUOTA: c_int = 2;
/// The flag of a directory whose new entries inherit its project.
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

/// The limits and the usage of a project: `struct if_dqblk` of `<linux/quota.h>`.
#[repr(C)]
#[derive(Default)]
pub(crate) struct Quota {
    /// The hard limit, in units of [`BLOCK_BYTES`]. A project without a limit has 0.
    pub limit_blocks: u64,
    soft_limit_blocks: u64,
    pub used_bytes: u64,
    inode_limits: [u64; 2],
    pub used_inodes: u64,
    deadlines: [u64; 2],
    /// The `QIF_` flags of the fields that a call sets. The kernel keeps the other fields.
    valid: u32,
}

/// The attributes of an inode that include its project: `struct fsxattr` of `<linux/fs.h>`.
#[repr(C)]
pub(crate) struct Attributes {
    flags: u32,
    extents: [u32; 2],
    pub project: u32,
    rest: [u32; 3],
}

// The kernel copies whole structs, so the unsafe calls below rely on these sizes.
const _: () = assert!(size_of::<Quota>() == 72 && size_of::<Attributes>() == 28);

/// Reads the attributes of a file or directory. A descriptor with `O_PATH` does not do.
pub(crate) fn attributes(file: BorrowedFd<'_>) -> io::Result<Attributes> {
    const FS_IOC_FSGETXATTR: Opcode = opcode::read::<Attributes>(b'X', 31);

    // SAFETY: the kernel fills a whole `fsxattr`.
    Ok(unsafe { ioctl(file, Getter::<FS_IOC_FSGETXATTR, Attributes>::new()) }?)
}

/// Puts a directory into a project, with all that is created in it from now on. Its existing entries
/// keep their project, so the limit does not count them.
pub(crate) fn assign(directory: BorrowedFd<'_>, project: u32) -> io::Result<()> {
    const FS_IOC_FSSETXATTR: Opcode = opcode::write::<Attributes>(b'X', 32);

    // The call replaces all attributes, so the others are read first.
    let mut new = attributes(directory)?;
    new.project = project;
    new.flags |= FS_XFLAG_PROJINHERIT;

    // SAFETY: the kernel only reads an `fsxattr`.
    Ok(unsafe { ioctl(directory, Setter::<FS_IOC_FSSETXATTR, _>::new(new)) }?)
}

/// Reads the quota of a project in the file system that contains `file`. An unused project has no
/// limit and no usage.
pub(crate) fn quota(file: BorrowedFd<'_>, project: u32) -> io::Result<Quota> {
    match control(file, libc::Q_GETQUOTA, project, Quota::default()) {
        // XFS has no entry for an unused project.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Quota::default()),
        result => result,
    }
}

/// Sets the hard limit of a project in the file system that contains `file`, and removes its soft
/// limit. A limit of 0 means no limit. A limit below the usage is accepted, and stops all growth.
pub(crate) fn set_limit(file: BorrowedFd<'_>, project: u32, limit_blocks: u64) -> io::Result<()> {
    let quota = Quota {
        limit_blocks,
        valid: libc::QIF_BLIMITS,
        ..Quota::default()
    };
    control(file, libc::Q_SETQUOTA, project, quota).map(drop)
}

/// Calls `quotactl_fd` with `Q_GETQUOTA`, which fills `quota`, or with `Q_SETQUOTA`, which reads it.
fn control(
    file: BorrowedFd<'_>,
    command: c_int,
    project: u32,
    mut quota: Quota,
) -> io::Result<Quota> {
    assert!(
        matches!(command, libc::Q_GETQUOTA | libc::Q_SETQUOTA),
        "invariant: the command takes an if_dqblk"
    );
    // This is the macro `QCMD`.
    let operation = (command << 8) | PRJQUOTA;

    // SAFETY: both commands take an `if_dqblk`, which outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_quotactl_fd,
            file.as_raw_fd(),
            operation,
            project,
            &raw mut quota,
        )
    };
    super::check(result).map(|_| quota)
}
