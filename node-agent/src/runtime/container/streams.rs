//! Opens the standard streams of a process: pipes, or a terminal in the container's devpts
//! instance.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Gid, Uid};
use rustix::pty::OpenptFlags;

use crate::io::id_map;

/// The process's ends.
pub(super) struct ProcessStreams {
    /// `None` is the container's `/dev/null`.
    pub(super) stdin: Option<OwnedFd>,
    pub(super) stdout: OwnedFd,
    pub(super) stderr: OwnedFd,
    pub(super) is_terminal: bool,
}

/// The other ends.
#[derive(Debug)]
pub(in crate::runtime) struct Streams {
    /// `None` without stdin, and with a terminal.
    pub(in crate::runtime) stdin: Option<OwnedFd>,
    /// The terminal's master if there is one.
    pub(in crate::runtime) stdout: OwnedFd,
    /// `None` with a terminal.
    pub(in crate::runtime) stderr: Option<OwnedFd>,
}

/// Opens a terminal in the devpts instance `terminals`, if given, and pipes otherwise.
pub(super) fn open(
    terminals: Option<&OwnedFd>,
    with_stdin: bool,
) -> io::Result<(ProcessStreams, Streams)> {
    if let Some(terminals) = terminals {
        let (master, peer) = open_terminal(terminals)?;
        let process = ProcessStreams {
            stdin: Some(peer.try_clone()?),
            stdout: peer.try_clone()?,
            stderr: peer,
            is_terminal: true,
        };
        return Ok((
            process,
            Streams {
                stdin: None,
                stdout: master,
                stderr: None,
            },
        ));
    }

    let (stdin, stdin_write) = if with_stdin {
        pipe_with(PipeFlags::CLOEXEC).map(|(read, write)| (Some(read), Some(write)))?
    } else {
        (None, None)
    };
    let (stdout_read, stdout) = pipe_with(PipeFlags::CLOEXEC)?;
    let (stderr_read, stderr) = pipe_with(PipeFlags::CLOEXEC)?;

    // Only these ends: few programs handle EAGAIN on their standard streams.
    for ours in [Some(&stdout_read), Some(&stderr_read), stdin_write.as_ref()]
        .into_iter()
        .flatten()
    {
        rustix::io::ioctl_fionbio(ours, true)?;
    }

    let process = ProcessStreams {
        stdin,
        stdout,
        stderr,
        is_terminal: false,
    };
    Ok((
        process,
        Streams {
            stdin: stdin_write,
            stdout: stdout_read,
            stderr: Some(stderr_read),
        },
    ))
}

/// Returns both ends of a new terminal. A container with `CAP_SYS_ADMIN` could mount something else
/// on `ptmx`, which `NO_XDEV` does not open. TIOCGPTPEER needs no path in the container, which the
/// image could redirect (CVE-2025-52565).
fn open_terminal(terminals: &OwnedFd) -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let how = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    let master = openat2(terminals, c"ptmx", flags, Mode::empty(), how)?;
    rustix::pty::unlockpt(&master)?;
    let peer = terminal_peer(&master)?;
    rustix::io::ioctl_fionbio(&master, true)?;
    Ok((master, peer))
}

/// Opens the end of a terminal that processes use.
pub(in crate::runtime) fn terminal_peer(master: &OwnedFd) -> io::Result<OwnedFd> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    Ok(rustix::pty::ioctl_tiocgptpeer(master, flags)?)
}

impl ProcessStreams {
    /// Lets programs that are not root reopen `/dev/stdout` or their terminal. `owner` is an id of
    /// the node.
    pub(super) fn give_to(&self, owner: u32) -> rustix::io::Result<()> {
        let streams = [self.stdin.as_ref(), Some(&self.stdout), Some(&self.stderr)];
        let mut streams = streams.into_iter().flatten();
        streams.try_for_each(|stream| {
            rustix::fs::fchown(
                stream,
                Some(Uid::from_raw(id_map::USERS.usable(owner))),
                None::<Gid>,
            )
        })
    }

    /// Makes them the standard streams of the calling process. `null` replaces a missing stdin.
    pub(super) fn connect(&self, null: Option<&OwnedFd>) -> rustix::io::Result<()> {
        if let Some(stdin) = self.stdin.as_ref().or(null) {
            rustix::stdio::dup2_stdin(stdin)?;
        }
        rustix::stdio::dup2_stdout(&self.stdout)?;
        rustix::stdio::dup2_stderr(&self.stderr)
    }
}
