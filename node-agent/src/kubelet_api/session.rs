//! An exec or attach: moves data between a process and a client, whatever protocol the client
//! speaks.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::streaming::options::StreamOptions;
use super::streaming::status::Outcome;
use crate::limits::{OUTPUT_LINGER, STREAM_CHUNK_BYTES};
use crate::runtime::RuntimeError;

/// What clients can reach in running pods.
#[async_trait]
pub(crate) trait Sessions: Send + Sync {
    /// Starts a process in a container.
    async fn exec(
        &self,
        pod_uid: &str,
        container: &str,
        argv: Vec<String>,
        options: StreamOptions,
    ) -> Result<Process, RuntimeError>;

    /// Connects to the streams of a container's first process.
    async fn attach(
        &self,
        pod_uid: &str,
        container: &str,
        options: StreamOptions,
    ) -> Result<Process, RuntimeError>;

    /// Connects to a port on the pod's loopback interface.
    async fn connect(&self, pod_uid: &str, port: u16) -> io::Result<TcpStream>;
}

/// A pod of this node.
#[derive(Clone)]
pub(crate) struct Pod {
    pub uid: String,
    pub name: String,
    pub sessions: Arc<dyn Sessions>,
}

pub(crate) type Input = Pin<Box<dyn AsyncWrite + Send>>;
pub(crate) type Output = Pin<Box<dyn AsyncRead + Send>>;

/// A process in a container, with the streams that the client asked for.
pub(crate) struct Process {
    /// Dropping it ends the process's stdin.
    pub stdin: Option<Input>,
    pub stdout: Option<Output>,
    pub stderr: Option<Output>,
    /// Sets the columns and rows of the terminal.
    pub resize: Box<dyn Fn(u16, u16) + Send + Sync>,
    /// The exit code.
    pub exit: BoxFuture<'static, i32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FromClient {
    Stdin(Bytes),
    StdinEnded,
    Resized { columns: u16, rows: u16 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ToClient {
    Stdout(Bytes),
    Stderr(Bytes),
    Ended(Outcome),
}

/// Runs until the process has ended, or until the client is gone, which closes `input`. The
/// process's streams are closed then, as by a closed terminal window; whether it ends is its own
/// decision.
pub(crate) async fn run(
    process: Process,
    input: mpsc::Receiver<FromClient>,
    output: mpsc::Sender<ToClient>,
) {
    let Process {
        stdin,
        stdout,
        stderr,
        resize,
        exit,
    } = process;

    let has_ended = CancellationToken::new();
    let ended = async {
        let code = exit.await;
        has_ended.cancel();
        code
    };

    // The exit code goes last, so that the client has all output before it.
    let finished = async {
        let (code, ..) = tokio::join!(
            ended,
            copy(stdout, &output, ToClient::Stdout, &has_ended),
            copy(stderr, &output, ToClient::Stderr, &has_ended)
        );
        let _ = output.send(ToClient::Ended(Outcome::Exited(code))).await;
    };

    tokio::select! {
        () = finished => {}
        () = feed(stdin, &*resize, input) => {}
    }
}

/// Passes on what the client sends until it is gone.
async fn feed(
    mut stdin: Option<Input>,
    resize: &(dyn Fn(u16, u16) + Sync),
    mut input: mpsc::Receiver<FromClient>,
) {
    while let Some(message) = input.recv().await {
        match message {
            FromClient::Stdin(data) => {
                // An error means that the process no longer reads. The client may go on.
                if let Some(pipe) = &mut stdin
                    && pipe.write_all(&data).await.is_err()
                {
                    stdin = None;
                }
            }
            FromClient::StdinEnded => stdin = None,
            FromClient::Resized { columns, rows } => resize(columns, rows),
        }
    }
}

/// Passes on output until it ends.
///
/// Other processes may keep the stream open after the main process has exited. So from then on, a
/// short pause counts as the end.
async fn copy(
    from: Option<Output>,
    to: &mpsc::Sender<ToClient>,
    message: impl Fn(Bytes) -> ToClient,
    has_ended: &CancellationToken,
) {
    let Some(mut from) = from else { return };
    let mut buffer = BytesMut::new();
    let lingered = || async {
        has_ended.cancelled().await;
        tokio::time::sleep(OUTPUT_LINGER).await;
    };

    loop {
        buffer.reserve(STREAM_CHUNK_BYTES);
        tokio::select! {
            read = from.read_buf(&mut buffer) => if !matches!(read, Ok(1..)) { return },
            () = lingered() => return,
        }
        if to.send(message(buffer.split().freeze())).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::io::DuplexStream;

    use super::*;

    struct Fake {
        stdin: DuplexStream,
        stdout: DuplexStream,
        sizes: Arc<Mutex<Vec<(u16, u16)>>>,
        exit: tokio::sync::oneshot::Sender<i32>,
    }

    fn process() -> (Process, Fake) {
        let ((stdin, their_stdin), (stdout, their_stdout)) =
            (tokio::io::duplex(64), tokio::io::duplex(64));
        let (exit, exited) = tokio::sync::oneshot::channel();
        let sizes = Arc::new(Mutex::new(Vec::new()));
        let seen = sizes.clone();
        let process = Process {
            stdin: Some(Box::pin(stdin)),
            stdout: Some(Box::pin(stdout)),
            stderr: None,
            resize: Box::new(move |columns, rows| seen.lock().push((columns, rows))),
            exit: Box::pin(async { exited.await.unwrap_or(-1) }),
        };
        (
            process,
            Fake {
                stdin: their_stdin,
                stdout: their_stdout,
                sizes,
                exit,
            },
        )
    }

    #[tokio::test]
    async fn data_flows_both_ways_until_the_exit() {
        let (process, mut fake) = process();
        let ((to, input), (output, mut from)) = (mpsc::channel(8), mpsc::channel(8));
        let running = tokio::spawn(run(process, input, output));
        to.send(FromClient::Resized {
            columns: 80,
            rows: 25,
        })
        .await
        .unwrap();
        to.send(FromClient::Stdin(Bytes::from_static(b"in")))
            .await
            .unwrap();
        to.send(FromClient::StdinEnded).await.unwrap();
        let mut text = String::new();
        fake.stdin.read_to_string(&mut text).await.unwrap();
        assert_eq!(
            (text.as_str(), fake.sizes.lock().as_slice()),
            ("in", &[(80, 25)][..])
        );

        fake.stdout.write_all(b"out").await.unwrap();
        // Another process keeps `stdout` open.
        fake.exit.send(3).unwrap();
        assert_eq!(
            from.recv().await,
            Some(ToClient::Stdout(Bytes::from_static(b"out")))
        );
        assert_eq!(from.recv().await, Some(ToClient::Ended(Outcome::Exited(3))));
        running.await.unwrap();
    }

    #[tokio::test]
    async fn a_client_that_leaves_closes_the_streams() {
        let (process, mut fake) = process();
        let ((to, input), (output, _from)) = (mpsc::channel(8), mpsc::channel(8));
        drop(to);
        run(process, input, output).await;
        assert_eq!(fake.stdin.read(&mut [0]).await.unwrap(), 0);
        let error = fake.stdout.write_all(b"out").await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::BrokenPipe);
    }
}
