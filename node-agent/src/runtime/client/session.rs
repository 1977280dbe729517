//! Starts commands in containers, attaches to them, and connects to the ports of a pod.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use rustix::thread::{ThreadNameSpaceType, move_into_thread_name_spaces};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::connection::{CallError, Started};
use super::{Pod, Runtime};
use crate::limits::{COMMAND_OUTPUT_BYTES_MAX, COMMAND_OUTPUT_TIMEOUT};
use crate::runtime::error::RuntimeError;
use crate::runtime::protocol::{Answer, Call, HAS_SESSIONS, Stream};
use crate::runtime::session::{
    ExecRequest, Input, Output, Session, SessionControl, SessionInput, SessionOutput, Terminal,
};

/// Ends a command or an attachment.
#[derive(Debug, Clone)]
pub(in crate::runtime) struct SessionHandle {
    pod: Arc<Pod>,
    number: u64,
}

impl SessionHandle {
    /// Does not wait. Without an executor, the agent is exiting.
    pub(in crate::runtime) fn end(&self) {
        let Self { pod, number } = self.clone();
        if let Ok(executor) = Handle::try_current() {
            // Fails if the shim is dead, and the process with it.
            executor.spawn(async move {
                pod.connection
                    .call(Call::EndSession { session: number })
                    .await
            });
        }
    }
}

/// Ends the session of a caller that is no longer interested.
struct EndOnDrop(Option<SessionHandle>);

impl EndOnDrop {
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        if let Some(handle) = self.0.take() {
            handle.end();
        }
    }
}

/// The result of a command that has ended by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandResult {
    pub code: i32,
    /// The start of stdout, then the start of stderr.
    pub output: Vec<u8>,
}

impl Runtime {
    /// Runs a command in a running container. Returns after `execve` has succeeded or failed.
    pub async fn exec(
        &self,
        pod_uid: &str,
        container: &str,
        request: ExecRequest,
    ) -> Result<Session, RuntimeError> {
        let ExecRequest { argv, stdin, tty } = request;
        let call = Call::Exec {
            container: container.to_owned(),
            argv,
            stdin,
            tty,
        };
        let mut session = self.start_session(pod_uid, container, call).await?;
        // A terminal always comes with its input side.
        if !stdin {
            session.stdin = None;
        }
        Ok(session)
    }

    /// Attaches to the first process of a running container. Output from before is only in the log.
    /// There is no [`Session::stdin`] if the container has none, or if it was closed after the
    /// first client (`stdinOnce`).
    pub async fn attach(
        &self,
        pod_uid: &str,
        container: &str,
        stdin: bool,
    ) -> Result<Session, RuntimeError> {
        self.start_session(
            pod_uid,
            container,
            Call::Attach {
                container: container.to_owned(),
                stdin,
            },
        )
        .await
    }

    /// Runs a command without stdin until it ends. Dropping the future kills it.
    pub async fn run(
        &self,
        pod_uid: &str,
        container: &str,
        argv: Vec<String>,
    ) -> Result<CommandResult, RuntimeError> {
        let session = self
            .exec(
                pod_uid,
                container,
                ExecRequest {
                    argv,
                    stdin: false,
                    tty: false,
                },
            )
            .await?;
        let Session {
            stdin: _,
            mut stdout,
            stderr,
            control,
        } = session;
        let running = EndOnDrop(Some(control.handle.clone()));

        let mut out = Vec::new();
        let mut err = Vec::new();
        let exit = {
            let reading = async {
                let read_err = async {
                    if let Some(mut stderr) = stderr {
                        read_start(&mut stderr, &mut err).await;
                    }
                };
                // Both at once, or the command could block on the pipe that is not being read.
                tokio::join!(read_start(&mut stdout, &mut out), read_err);
            };
            tokio::pin!(reading);
            tokio::select! {
                () = &mut reading => control.ended().await,
                exit = control.ended() => {
                    // Elapses only if the command has left processes in the background.
                    let _ = tokio::time::timeout(COMMAND_OUTPUT_TIMEOUT, reading).await;
                    exit
                }
            }
        };

        running.disarm();
        out.append(&mut err);
        out.truncate(COMMAND_OUTPUT_BYTES_MAX);
        Ok(CommandResult {
            code: exit.code,
            output: out,
        })
    }

    async fn start_session(
        &self,
        pod_uid: &str,
        container: &str,
        call: Call,
    ) -> Result<Session, RuntimeError> {
        let pod = self.inner.pod(pod_uid)?;
        if pod.shim_version < HAS_SESSIONS {
            let reason = "the pod was started by an older version of the agent, which supports neither exec nor attach";
            return Err(RuntimeError::Refused(reason.to_owned()));
        }

        let lost = |error: CallError| RuntimeError::ShimLost {
            pod_uid: pod_uid.to_owned(),
            reason: error.to_string(),
        };
        let handle = SessionHandle {
            pod: Arc::clone(&pod),
            number: pod.connection.next_number().map_err(lost)?,
        };
        // If the caller gives up during the request, the shim may still start the command.
        let starting = EndOnDrop(Some(handle.clone()));

        let (answer, started) = pod
            .connection
            .start_session(handle.number, call)
            .await
            .map_err(lost)?;
        if let Answer::Session {
            streams,
            ends_with_stdin,
        } = answer
        {
            let session = assemble(handle, &streams, ends_with_stdin, started)
                .map_err(RuntimeError::io("cannot open the process's streams"))?;
            starting.disarm();
            return Ok(session);
        }

        starting.disarm();
        Err(match answer {
            Answer::NotStarted(error) => RuntimeError::Exec(error),
            Answer::NoContainer => RuntimeError::NoContainer {
                pod_uid: pod_uid.to_owned(),
                name: container.to_owned(),
            },
            other => RuntimeError::Refused(format!("unexpected reply from the shim: {other:?}")),
        })
    }

    /// Connects to a port on the pod's loopback interface: 127.0.0.1, then `::1`.
    pub async fn connect(&self, pod_uid: &str, port: u16) -> io::Result<TcpStream> {
        let pod = self.inner.pod(pod_uid).map_err(io::Error::other)?;
        let mut failures = Vec::new();
        for address in [
            IpAddr::from(Ipv4Addr::LOCALHOST),
            IpAddr::from(Ipv6Addr::LOCALHOST),
        ] {
            let socket = socket_in(&pod, address.is_ipv4()).await;
            let connected = match socket {
                Ok(socket) => socket.connect(SocketAddr::new(address, port)).await,
                Err(error) => Err(error),
            };
            match connected {
                Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
                Err(error) => failures.push(error),
            }
        }

        let texts: Vec<String> = failures
            .iter()
            .map(kontiki_rules::errno::errno_text)
            .collect();
        let message = format!(
            "failed to connect to localhost:{port} in the pod, IPv4: {}, IPv6: {}",
            texts[0], texts[1]
        );
        Err(io::Error::new(failures[0].kind(), message))
    }
}

/// Creates a socket in the pod's network namespace, to which it belongs from then on. A new thread
/// enters the namespace, because those of the executor are shared.
async fn socket_in(pod: &Arc<Pod>, is_ipv4: bool) -> io::Result<TcpSocket> {
    let (sender, receiver) = oneshot::channel();
    let pod = Arc::clone(pod);
    let create = move || {
        let Some(shim) = pod.shim.pidfd() else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        move_into_thread_name_spaces(shim.as_fd(), ThreadNameSpaceType::NETWORK)?;

        let family = if is_ipv4 {
            rustix::net::AddressFamily::INET
        } else {
            rustix::net::AddressFamily::INET6
        };
        let flags = rustix::net::SocketFlags::CLOEXEC | rustix::net::SocketFlags::NONBLOCK;
        Ok(rustix::net::socket_with(
            family,
            rustix::net::SocketType::STREAM,
            flags,
            None,
        )?)
    };

    std::thread::Builder::new()
        .name("pod-socket".to_owned())
        .spawn(move || sender.send(create()))?;
    let socket: io::Result<OwnedFd> = receiver.await.map_err(io::Error::other)?;
    Ok(TcpSocket::from_std_stream(socket?.into()))
}

/// Reads to the end, and keeps the first [`COMMAND_OUTPUT_BYTES_MAX`].
async fn read_start(output: &mut SessionOutput, kept: &mut Vec<u8>) {
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = output.read(&mut buffer).await {
        let room = COMMAND_OUTPUT_BYTES_MAX - kept.len();
        kept.extend_from_slice(&buffer[..length.min(room)]);
    }
}

fn assemble(
    handle: SessionHandle,
    streams: &[Stream],
    ends_with_stdin: bool,
    started: Started,
) -> io::Result<Session> {
    let Started { descriptors, exit } = started;
    let (mut stdin, mut stdout, mut stderr, mut terminal) = (None, None, None, None);
    for (stream, descriptor) in streams.iter().zip(descriptors) {
        match stream {
            Stream::Stdin => stdin = Some(Input::Pipe(pipe::Sender::from_owned_fd(descriptor)?)),
            Stream::Stdout => {
                stdout = Some(Output::Pipe(pipe::Receiver::from_owned_fd(descriptor)?))
            }
            Stream::Stderr => {
                stderr = Some(Output::Pipe(pipe::Receiver::from_owned_fd(descriptor)?))
            }
            Stream::Terminal => terminal = Some(Arc::new(Terminal::new(descriptor)?)),
        }
    }

    let control = SessionControl {
        terminal: terminal.as_ref().map(Arc::downgrade),
        handle: handle.clone(),
        exit,
    };
    if let Some(terminal) = terminal {
        stdin = Some(Input::Terminal(Arc::clone(&terminal)));
        // An attachment has a pipe for output, because the shim reads the terminal for the log.
        stdout = stdout.or(Some(Output::Terminal(terminal)));
    }

    let stdout = stdout.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the shim has sent no output stream",
        )
    })?;
    let ends = ends_with_stdin.then_some(handle);
    Ok(Session {
        stdin: stdin.map(|input| SessionInput::new(input, ends)),
        stdout: SessionOutput(stdout),
        stderr: stderr.map(SessionOutput),
        control,
    })
}
