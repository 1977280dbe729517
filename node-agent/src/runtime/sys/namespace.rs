//! Moves the shim, a container or a single thread into new linux namespaces.

use std::io;
use std::os::fd::AsFd as _;

use rustix::fs::{Mode, OFlags};
use rustix::thread::UnshareFlags;

use super::{MountAttributes, SingleThreaded, set_mount_attributes};

/// Moves the shim into new linux namespaces.
pub(in crate::runtime) fn unshare(_proof: &SingleThreaded, flags: UnshareFlags) -> io::Result<()> {
    unshare_process(flags)
}

/// Moves a process that has one thread into new linux namespaces.
///
/// # Panics
/// If the flags include `FILES`.
pub fn unshare_process(flags: UnshareFlags) -> io::Result<()> {
    assert!(
        !flags.contains(UnshareFlags::FILES),
        "invariant: the descriptor table is never unshared"
    );
    // SAFETY: unsafe only for CLONE_FILES, which is not in `flags`.
    Ok(unsafe { rustix::thread::unshare_unsafe(flags) }?)
}

/// Moves a child of [`clone3`](super::clone3), which is single-threaded like its parent, into a new
/// cgroup namespace.
pub(in crate::runtime) fn unshare_cgroup() -> io::Result<()> {
    // SAFETY: unsafe only for CLONE_FILES.
    Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWCGROUP) }?)
}

/// Moves the calling thread into a copy of its mount namespace, from which mounts do not propagate
/// back.
pub fn unshare_mounts_of_thread() -> io::Result<()> {
    // SAFETY: unsafe only for CLONE_FILES.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    let root = rustix::fs::open(c"/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    set_mount_attributes(root.as_fd(), MountAttributes::PRIVATE)
}

/// Moves the calling thread into a new network namespace, which has only a loopback interface that
/// is down.
pub fn unshare_network_of_thread() -> io::Result<()> {
    // SAFETY: unsafe only for CLONE_FILES.
    Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }?)
}
