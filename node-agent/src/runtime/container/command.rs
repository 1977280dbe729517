//! Runs a hook or an OCI runtime to its end, within a time limit.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::fd::OwnedFd;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::streams::Streams;
use crate::runtime::limits::COMMAND_ERROR_SIZE_MAX;

/// A pipe holds this much by default, so one read empties it.
const PIPE_SIZE: usize = 64 << 10;

/// The error is the end of what the command has written to the stderr of `streams`.
pub(super) fn run(command: &mut Command, streams: &Streams, timeout: Duration) -> io::Result<()> {
    let mut child = command.spawn()?;
    let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty())?;
    let started = Instant::now();

    // A command that fills the pipe blocks, so the pipe is read while the command runs. `command`
    // keeps the other end open.
    let mut message = Vec::new();
    let status = loop {
        let status = child.try_wait()?;
        if let Some(stderr) = &streams.stderr {
            keep_tail(stderr, &mut message);
        }
        if let Some(status) = status {
            break status;
        }

        let Some(remaining) = timeout.checked_sub(started.elapsed()) else {
            child.kill()?;
            child.wait()?;
            let message = format!("it was killed after {:.0} s", timeout.as_secs_f64());
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        };
        let watched = streams.stderr.iter().chain([&pidfd]);
        let mut watched: Vec<_> = watched.map(|fd| PollFd::new(fd, PollFlags::IN)).collect();
        match poll(&mut watched, remaining.try_into().ok().as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    };

    if status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&message);
    Err(io::Error::other(format!("{status}: {}", message.trim())))
}

fn keep_tail(pipe: &OwnedFd, tail: &mut Vec<u8>) {
    let mut buffer = vec![0; PIPE_SIZE];
    // An empty pipe fails with EAGAIN.
    let size = rustix::io::read(pipe, &mut buffer).unwrap_or(0);

    tail.extend_from_slice(&buffer[..size]);
    tail.drain(..tail.len().saturating_sub(COMMAND_ERROR_SIZE_MAX));
}

#[cfg(test)]
mod tests {
    use super::super::streams;
    use super::*;

    fn run_script(script: &str, timeout: Duration) -> io::Result<()> {
        let (theirs, ours) = streams::open(None, false).unwrap();
        let mut command = Command::new("sh");
        run(
            command.args(["-c", script]).stderr(theirs.stderr),
            &ours,
            timeout,
        )
    }

    #[test]
    fn a_command_may_write_more_than_a_pipe_holds() {
        let script = "head -c 1000000 /dev/zero | tr '\\0' x >&2; echo the cause >&2; exit 3";

        let error = run_script(script, Duration::from_secs(60)).unwrap_err();

        let text = error.to_string();
        assert!(text.starts_with("exit status: 3: xxx"), "{text}");
        assert!(text.ends_with("xthe cause"), "{text}");
        assert!(text.len() < 2 * COMMAND_ERROR_SIZE_MAX);
    }

    #[test]
    fn a_command_that_never_stops_writing_is_killed() {
        let error = run_script("exec yes >&2", Duration::from_millis(50)).unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
