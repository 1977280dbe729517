//! The first steps of a process that the agent starts and that may outlive it.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use rustix::fs::{Mode, OFlags};

use super::sys;

/// Returns the socket to the agent, which is on descriptor 0, and gives the process its `name`. All
/// other descriptors are closed, except for the standard streams.
pub(super) fn take_agent(name: &CStr) -> io::Result<OwnedFd> {
    let agent = sys::take_stdin()?;
    // Descriptors that the agent inherited without close-on-exec must not reach containers.
    sys::close_all_but(agent.as_fd())?;
    let null = rustix::fs::open(c"/dev/null", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
    rustix::stdio::dup2_stdin(null)?;

    // Hooks and OCI runtimes inherit the usual mask. Private files are in private directories.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let _ = rustix::thread::set_name(name);
    Ok(agent)
}

/// Works like [`take_agent`], and leaves the agent's terminal and working directory.
pub(crate) fn detach(name: &CStr) -> io::Result<OwnedFd> {
    rustix::process::setsid()?;
    rustix::process::chdir(c"/")?;
    take_agent(name)
}
