//! A running container in its shim: pidfd, output pipes, log file and kill deadline.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;

use super::log::{LineSplitter, LogFile, Stream};
use super::warn;
use crate::runtime::cgroup::CgroupDriver;
use crate::runtime::container::{Launched, Streams, terminal_peer};
use crate::runtime::plan::{ContainerKey, Started};
use crate::runtime::sys;

/// An output pipe; the value is the offset of its epoll token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Output {
    Stdout = 1,
    Stderr = 2,
}

#[derive(Debug)]
struct Pipe {
    /// `None` after end of file.
    fd: Option<OwnedFd>,
    splitter: LineSplitter,
    /// Whether a client holds up the output, see [`Running::pause`].
    is_paused: bool,
}

impl Pipe {
    fn new(fd: Option<OwnedFd>, stream: Stream) -> Self {
        Self {
            fd,
            splitter: LineSplitter::new(stream),
            is_paused: false,
        }
    }
}

#[derive(Debug)]
pub(super) struct Running {
    pub(super) key: ContainerKey,
    pub(super) started: Started,
    pub(super) pidfd: OwnedFd,
    pub(super) cgroup: PathBuf,
    /// End of the grace period, when all processes are killed.
    pub(super) kill_at: Option<Instant>,
    /// The environment of the first process.
    pub(super) env: Vec<String>,
    /// The container's devpts instance.
    pub(super) terminals: OwnedFd,
    stop_signal: i32,
    has_terminal: bool,
    /// Open so that the terminal survives while no process has it open. systemd opens its console
    /// anew for each message.
    _terminal_peer: Option<OwnedFd>,
    /// Open so that the container does not read an end of file. `None` without stdin, or after a
    /// client has taken it.
    stdin: Option<OwnedFd>,
    stdout: Pipe,
    stderr: Pipe,
    log: LogFile,
    has_lost_log: bool,
}

impl Running {
    pub(super) fn new(
        key: ContainerKey,
        launched: Launched,
        log: LogFile,
        cgroup: PathBuf,
        stop_signal: i32,
    ) -> Self {
        let Launched {
            started,
            pidfd,
            streams,
            terminals,
            env,
            warnings: _,
        } = launched;
        let Streams {
            stdin,
            stdout,
            stderr,
        } = streams;

        let has_terminal = stderr.is_none();
        let terminal_peer = match has_terminal.then(|| terminal_peer(&stdout)).transpose() {
            Ok(peer) => peer,
            Err(error) => {
                warn(format_args!(
                    "{}: cannot hold its terminal open: {error}",
                    key.name
                ));
                None
            }
        };

        Self {
            key,
            started,
            pidfd,
            cgroup,
            kill_at: None,
            env,
            terminals,
            stop_signal,
            has_terminal,
            _terminal_peer: terminal_peer,
            stdin,
            stdout: Pipe::new(Some(stdout), Stream::Stdout),
            stderr: Pipe::new(stderr, Stream::Stderr),
            log,
            has_lost_log: false,
        }
    }

    pub(super) fn register(&self, epoll: &OwnedFd, token: u64) -> io::Result<()> {
        epoll::add(
            epoll,
            &self.pidfd,
            EventData::new_u64(token),
            EventFlags::IN,
        )?;

        for (output, pipe) in [
            (Output::Stdout, &self.stdout),
            (Output::Stderr, &self.stderr),
        ] {
            if let Some(fd) = &pipe.fd {
                epoll::add(
                    epoll,
                    fd,
                    EventData::new_u64(token + output as u64),
                    EventFlags::IN,
                )?;
            }
        }
        Ok(())
    }

    pub(super) fn signal(&self, signal: i32) -> io::Result<()> {
        match sys::signal_pidfd(self.pidfd.as_fd(), signal) {
            // It has exited and is not reaped yet.
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            result => result,
        }
    }

    /// Sends the stop signal and schedules SIGKILL. A second call can only shorten the grace
    /// period.
    pub(super) fn stop(&mut self, grace: Duration, driver: &dyn CgroupDriver) -> io::Result<()> {
        if grace.is_zero() {
            return self.kill(driver);
        }

        let deadline = Instant::now() + grace;
        if self.kill_at.is_none() {
            self.signal(self.stop_signal)?;
        }
        self.kill_at = Some(
            self.kill_at
                .map_or(deadline, |earlier| earlier.min(deadline)),
        );
        Ok(())
    }

    /// Without a cgroup, the other processes end with the first one of their PID namespace.
    pub(super) fn kill(&self, driver: &dyn CgroupDriver) -> io::Result<()> {
        driver.kill(&self.cgroup).and(self.signal(libc::SIGKILL))
    }

    fn pipe(&mut self, output: Output) -> &mut Pipe {
        match output {
            Output::Stdout => &mut self.stdout,
            Output::Stderr => &mut self.stderr,
        }
    }

    /// Stops reading an output, which stops the container when the pipe is full.
    pub(super) fn pause(&mut self, output: Output, epoll: &OwnedFd) {
        let pipe = self.pipe(output);
        if let Some(fd) = &pipe.fd
            && !pipe.is_paused
        {
            // Without events epoll would still report the end of the file again and again.
            pipe.is_paused = epoll::delete(epoll, fd).is_ok();
        }
    }

    pub(super) fn resume(&mut self, output: Output, epoll: &OwnedFd, token: u64) {
        let pipe = self.pipe(output);
        if let Some(fd) = &pipe.fd
            && pipe.is_paused
        {
            let added = epoll::add(
                epoll,
                fd,
                EventData::new_u64(token + output as u64),
                EventFlags::IN,
            );
            pipe.is_paused = added.is_err();
        }
    }

    /// The write end of stdin, or the terminal's master. The container reads an end of file when
    /// all copies are closed, including the shim's unless `keep`.
    pub(super) fn share_stdin(&mut self, keep: bool) -> io::Result<Option<OwnedFd>> {
        match (self.has_terminal, keep) {
            (true, _) => self.stdout.fd.as_ref().map(OwnedFd::try_clone).transpose(),
            (false, true) => self.stdin.as_ref().map(OwnedFd::try_clone).transpose(),
            (false, false) => Ok(self.stdin.take()),
        }
    }

    /// Copies one buffer from a pipe to the log and returns its length, or `None` if there is no
    /// more. Reading until the pipe is empty would let a chatty container starve the others.
    pub(super) fn pump(
        &mut self,
        output: Output,
        buffer: &mut [u8],
        time: SystemTime,
    ) -> Option<usize> {
        let pipe = self.pipe(output);
        let fd = pipe.fd.as_ref()?;

        let mut lines = Vec::new();
        let read = match rustix::io::read(fd, &mut *buffer) {
            Ok(0) => {
                pipe.fd = None;
                None
            }
            Ok(length) => {
                pipe.splitter.push(&buffer[..length], time, &mut lines);
                Some(length)
            }
            Err(Errno::INTR) => Some(0),
            Err(Errno::AGAIN) => None,
            // Reading a terminal whose other end is closed fails with EIO.
            Err(_) => {
                pipe.fd = None;
                None
            }
        };

        if pipe.fd.is_none() {
            pipe.splitter.finish(time, &mut lines);
        }
        self.write_log(&lines, time);
        read
    }

    /// Writes a last line without a newline, after the container has exited.
    pub(super) fn finish_log(&mut self, time: SystemTime) {
        let mut lines = Vec::new();
        self.stdout.splitter.finish(time, &mut lines);
        self.stderr.splitter.finish(time, &mut lines);
        self.write_log(&lines, time);
    }

    fn write_log(&mut self, lines: &[u8], time: SystemTime) {
        // Only once, because the shim's own log is in memory and has no limit.
        if let Err(error) = self.log.write(lines, time)
            && !std::mem::replace(&mut self.has_lost_log, true)
        {
            warn(format_args!("{}: losing output: {error}", self.key.name));
        }
    }
}

/// Parses a number, or a name with or without `SIG`. Anything else is SIGTERM.
pub(super) fn parse_signal(text: &str) -> i32 {
    let number = signal_number(text);
    if (1..=libc::SIGRTMAX()).contains(&number) {
        number
    } else {
        libc::SIGTERM
    }
}

fn signal_number(text: &str) -> i32 {
    if let Ok(number) = text.parse() {
        return number;
    }

    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    if let Some(offset) = name.strip_prefix("RTMIN") {
        let offset = offset
            .strip_prefix('+')
            .and_then(|offset| offset.parse::<i32>().ok())
            .unwrap_or(0);
        return libc::SIGRTMIN().saturating_add(offset);
    }
    if let Some(offset) = name.strip_prefix("RTMAX") {
        let offset = offset
            .strip_prefix('-')
            .and_then(|offset| offset.parse::<i32>().ok())
            .unwrap_or(0);
        return libc::SIGRTMAX().saturating_sub(offset);
    }

    match name {
        "HUP" => libc::SIGHUP,
        "INT" => libc::SIGINT,
        "QUIT" => libc::SIGQUIT,
        "ABRT" | "IOT" => libc::SIGABRT,
        "KILL" => libc::SIGKILL,
        "USR1" => libc::SIGUSR1,
        "USR2" => libc::SIGUSR2,
        "PIPE" => libc::SIGPIPE,
        "ALRM" => libc::SIGALRM,
        "CONT" => libc::SIGCONT,
        "STOP" => libc::SIGSTOP,
        "WINCH" => libc::SIGWINCH,
        "PWR" => libc::SIGPWR,
        "BUS" => libc::SIGBUS,
        "FPE" => libc::SIGFPE,
        "ILL" => libc::SIGILL,
        "PROF" => libc::SIGPROF,
        "SEGV" => libc::SIGSEGV,
        "STKFLT" => libc::SIGSTKFLT,
        "SYS" => libc::SIGSYS,
        "TRAP" => libc::SIGTRAP,
        "TSTP" => libc::SIGTSTP,
        "TTIN" => libc::SIGTTIN,
        "TTOU" => libc::SIGTTOU,
        "URG" => libc::SIGURG,
        "VTALRM" => libc::SIGVTALRM,
        "XCPU" => libc::SIGXCPU,
        "XFSZ" => libc::SIGXFSZ,
        "CHLD" | "CLD" => libc::SIGCHLD,
        "IO" | "POLL" => libc::SIGIO,
        _ => libc::SIGTERM,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_parsed_by_name_and_number() {
        assert_eq!(parse_signal("SIGQUIT"), libc::SIGQUIT);
        assert_eq!(parse_signal("int"), libc::SIGINT);
        assert_eq!(parse_signal("9"), 9);
        assert_eq!(parse_signal("SIGRTMIN+3"), libc::SIGRTMIN() + 3);
        assert_eq!(parse_signal("SIGRTMAX-2"), libc::SIGRTMAX() - 2);
        assert_eq!(parse_signal("SIGTSTP"), libc::SIGTSTP);
    }

    #[test]
    fn a_number_that_is_no_signal_means_sigterm() {
        for text in [
            "999",
            "-1",
            "0",
            "SIGRTMIN+99",
            "SIGRTMAX-99",
            "SIGRTMIN+2147483647",
        ] {
            assert_eq!(parse_signal(text), libc::SIGTERM, "{text}");
        }
    }
}
