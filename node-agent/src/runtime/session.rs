//! A process that [`Runtime::exec`](super::Runtime::exec) started in a running container, or an
//! attachment to the container's first process.
//!
//! The shim opens the streams and passes them over its socket, so the data does not go through it.
//! A client that drops its streams closes the process's stdin, and its later output fails with
//! `EPIPE`; a terminal hangs up. The process itself is killed only by [`SessionControl::kill`].

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use rustix::io::Errno;
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::pipe;
use tokio::sync::watch;

use super::client::SessionHandle;
use super::plan::Exit;
use super::sys;

/// What to run in a container. The process gets the container's environment, working directory,
/// user and privileges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExecRequest {
    /// `argv[0]` is searched for in the container's `PATH` unless it contains a slash.
    pub argv: Vec<String>,
    /// Without stdin, the process reads from `/dev/null`, or from an idle terminal.
    pub stdin: bool,
    pub tty: bool,
}

/// The streams of a process in a container.
#[derive(Debug)]
pub struct Session {
    pub stdin: Option<SessionInput>,
    pub stdout: SessionOutput,
    /// `None` with a terminal: everything arrives on `stdout`.
    pub stderr: Option<SessionOutput>,
    pub control: SessionControl,
}

impl Session {
    /// How the process ended. Does not wait for the streams, which other processes may keep open.
    pub async fn wait(&mut self) -> Exit {
        self.control.ended().await
    }
}

/// Cheap to clone. Does not keep the session's terminal open.
#[derive(Debug, Clone)]
pub struct SessionControl {
    pub(super) terminal: Option<Weak<Terminal>>,
    pub(super) handle: SessionHandle,
    pub(super) exit: watch::Receiver<Option<Exit>>,
}

impl SessionControl {
    /// Changes the size of the terminal. Ignored without one.
    pub fn resize(&self, columns: u16, rows: u16) {
        if let Some(terminal) = self.terminal.as_ref().and_then(Weak::upgrade) {
            let size = Winsize {
                ws_row: rows,
                ws_col: columns,
                ws_xpixel: 0,
                ws_ypixel: 0,
            };
            // Fails only if the terminal has hung up.
            let _ = tcsetwinsize(terminal.0.get_ref(), size);
        }
    }

    /// Sends SIGKILL to the process and its process group. Ends an attachment without harm to the
    /// container.
    pub fn kill(&self) {
        self.handle.end();
    }

    /// The same as [`Session::wait`].
    pub async fn ended(&self) -> Exit {
        let mut exit = self.exit.clone();
        match exit
            .wait_for(Option::is_some)
            .await
            .map(|exit| exit.clone())
        {
            Ok(Some(exit)) => exit,
            // The shim is dead, and the pod's processes are killed with it.
            _ => {
                let now = SystemTime::now();
                Exit {
                    code: 137,
                    signal: Some(libc::SIGKILL),
                    oom: false,
                    started_at: now,
                    finished_at: now,
                }
            }
        }
    }
}

/// The master of a terminal.
#[derive(Debug)]
pub(super) struct Terminal(AsyncFd<OwnedFd>);

impl Terminal {
    pub(super) fn new(master: OwnedFd) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&master, true)?;
        Ok(Self(sys::watch_terminal(master)?))
    }
}

/// Writes to the process's stdin. Dropping it closes a pipe. A terminal stays open, because it has
/// one descriptor for both directions.
#[derive(Debug)]
pub struct SessionInput {
    input: Input,
    /// An attachment that ends with its stdin.
    ends: Option<SessionHandle>,
}

impl SessionInput {
    pub(super) fn new(input: Input, ends: Option<SessionHandle>) -> Self {
        Self { input, ends }
    }

    fn close(&mut self) {
        self.input = Input::Closed;
        if let Some(attachment) = self.ends.take() {
            attachment.end();
        }
    }
}

impl Drop for SessionInput {
    fn drop(&mut self) {
        self.close();
    }
}

#[derive(Debug)]
pub(super) enum Input {
    Pipe(pipe::Sender),
    Terminal(Arc<Terminal>),
    Closed,
}

impl AsyncWrite for SessionInput {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.input {
            Input::Pipe(pipe) => Pin::new(pipe).poll_write(context, bytes),
            Input::Terminal(terminal) => loop {
                let mut guard = ready!(terminal.0.poll_write_ready(context))?;
                if let Ok(result) = guard.try_io(|fd| Ok(rustix::io::write(fd, bytes)?)) {
                    return Poll::Ready(result);
                }
            },
            Input::Closed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close();
        Poll::Ready(Ok(()))
    }
}

/// Reads the process's output.
#[derive(Debug)]
pub struct SessionOutput(pub(super) Output);

#[derive(Debug)]
pub(super) enum Output {
    Pipe(pipe::Receiver),
    Terminal(Arc<Terminal>),
}

impl AsyncRead for SessionOutput {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Output::Pipe(pipe) => Pin::new(pipe).poll_read(context, buffer),
            Output::Terminal(terminal) => loop {
                let mut guard = ready!(terminal.0.poll_read_ready(context))?;
                let read =
                    guard.try_io(
                        |fd| match rustix::io::read(fd, buffer.initialize_unfilled()) {
                            // No process has the terminal open any more.
                            Err(Errno::IO) => Ok(0),
                            result => Ok(result?),
                        },
                    );
                if let Ok(result) = read {
                    return Poll::Ready(result.map(|length| buffer.advance(length)));
                }
            },
        }
    }
}
