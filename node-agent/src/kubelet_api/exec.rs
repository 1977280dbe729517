//! `/exec` and `/attach`: runs a session over WebSocket or SPDY.

use axum::extract::ws::{CloseFrame, Message, Utf8Bytes, WebSocket, close_code};
use bytes::{Bytes, BytesMut};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::idle::Activity;
use super::session::{self, FromClient, Process, ToClient};
use super::spdy::{self, Stream, StreamOutput};
use super::streaming::channels;
use super::streaming::options::StreamOptions;
use super::streaming::protocol::{SocketProtocol, SpdyProtocol};
use super::streaming::status::{self, Outcome};
use crate::limits::{RESIZE_BYTES_MAX, STREAM_CHUNKS_IN_FLIGHT, STREAMS_TIMEOUT};
use crate::runtime::RuntimeError;

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;

/// A size as clients send it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Size {
    width: u16,
    height: u16,
}

impl From<Size> for FromClient {
    fn from(size: Size) -> Self {
        Self::Resized {
            columns: size.width,
            rows: size.height,
        }
    }
}

/// Starts the process and runs it. A process that does not start is an outcome like others.
async fn run(
    start: impl Future<Output = Result<Process, RuntimeError>>,
    input: mpsc::Receiver<FromClient>,
    output: mpsc::Sender<ToClient>,
) {
    match start.await {
        Ok(process) => session::run(process, input, output).await,
        Err(why) => drop(
            output
                .send(ToClient::Ended(Outcome::Failed(why.to_string())))
                .await,
        ),
    }
}

/// Serves a client that speaks WebSocket.
pub(crate) async fn over_websocket(
    socket: WebSocket,
    protocol: SocketProtocol,
    options: StreamOptions,
    start: impl Future<Output = Result<Process, RuntimeError>>,
) {
    let (sink, messages) = socket.split();
    let (to, input) = mpsc::channel(STREAM_CHUNKS_IN_FLIGHT);
    let (output, from) = mpsc::channel(STREAM_CHUNKS_IN_FLIGHT);
    let activity = Activity::default();

    let working = async {
        tokio::join!(
            run(start, input, output),
            send(sink, protocol, options, from, &activity)
        );
    };
    let receiving = receive(messages, protocol, to, &activity);

    tokio::pin!(working, receiving);
    tokio::select! {
        // The client answers the closing message. Until then, read what it is still sending.
        () = &mut working => activity.drain(receiving).await,
        () = &mut receiving => working.await,
        () = activity.ceased() => {}
    }
}

async fn receive(
    mut messages: SplitStream<WebSocket>,
    protocol: SocketProtocol,
    to: mpsc::Sender<FromClient>,
    activity: &Activity,
) {
    while let Some(Ok(message)) = messages.next().await {
        activity.seen();
        let data = match message {
            Message::Binary(data) => data,
            Message::Text(text) => text.into(),
            // The library answers these frames during the next read, which ends after a Close.
            Message::Ping(_) | Message::Pong(_) | Message::Close(_) => continue,
        };

        let input = match channels::decode(protocol.encoding, protocol.has_end, data) {
            Some(channels::Message::Data {
                channel: STDIN,
                data,
            }) => FromClient::Stdin(data),
            Some(channels::Message::End { channel: STDIN }) => FromClient::StdinEnded,
            Some(channels::Message::Data {
                channel: RESIZE,
                data,
            }) => match serde_json::from_slice::<Size>(&data) {
                Ok(size) => size.into(),
                Err(_) => continue,
            },
            _ => continue,
        };

        // This fails once the session has ended, which the client may not know yet.
        let _ = to.send(input).await;
    }
}

async fn send(
    mut to: SplitSink<WebSocket, Message>,
    protocol: SocketProtocol,
    options: StreamOptions,
    mut from: mpsc::Receiver<ToClient>,
    activity: &Activity,
) {
    let message = |channel, data: &[u8]| {
        let data = channels::encode(protocol.encoding, channel, data);
        match protocol.encoding {
            channels::Encoding::Binary => Message::Binary(data),
            channels::Encoding::Base64 => {
                Message::text(String::from_utf8_lossy(&data).into_owned())
            }
        }
    };

    // As in Kubernetes, an empty message tells the client that the connection works.
    let first = if options.stdout {
        STDOUT
    } else if options.stderr {
        STDERR
    } else {
        ERROR
    };
    let mut sent = to.send(message(first, &[])).await;

    while sent.is_ok()
        && let Some(output) = from.recv().await
    {
        activity.seen();
        sent = match output {
            ToClient::Stdout(_) if !options.stdout => continue,
            ToClient::Stderr(_) if !options.stderr => continue,
            ToClient::Stdout(data) => to.send(message(STDOUT, &data)).await,
            ToClient::Stderr(data) => to.send(message(STDERR, &data)).await,
            ToClient::Ended(outcome) => {
                to.send(message(ERROR, &status::message(&outcome, protocol.form)))
                    .await
            }
        };
    }

    let normal = CloseFrame {
        code: close_code::NORMAL,
        reason: Utf8Bytes::default(),
    };
    // The client may be gone already.
    let _ = to.send(Message::Close(Some(normal))).await;
}

/// The streams of a SPDY client.
#[derive(Default)]
struct Streams {
    error: Option<Stream>,
    stdin: Option<Stream>,
    stdout: Option<Stream>,
    stderr: Option<Stream>,
    resize: Option<Stream>,
}

impl Streams {
    /// Waits until the client has opened all streams that it asked for.
    async fn open(
        opened: &mut mpsc::Receiver<Stream>,
        protocol: SpdyProtocol,
        options: StreamOptions,
    ) -> Option<Self> {
        let mut streams = Self::default();
        let is_complete = |streams: &Self| {
            streams.error.is_some()
                && streams.stdin.is_some() == options.stdin
                && streams.stdout.is_some() == options.stdout
                && streams.stderr.is_some() == options.stderr
                && streams.resize.is_some() == (options.tty && protocol.has_resize)
        };

        while !is_complete(&streams) {
            let stream = opened.recv().await?;
            let slot = match stream.header("streamtype") {
                "error" => &mut streams.error,
                "stdin" => &mut streams.stdin,
                "stdout" => &mut streams.stdout,
                "stderr" => &mut streams.stderr,
                "resize" => &mut streams.resize,
                _ => continue,
            };
            *slot = Some(stream);
        }
        Some(streams)
    }
}

/// Serves a client that speaks SPDY.
pub(crate) async fn over_spdy(
    io: impl AsyncRead + AsyncWrite,
    protocol: SpdyProtocol,
    options: StreamOptions,
    start: impl Future<Output = Result<Process, RuntimeError>>,
) {
    spdy::serve(io, async move |mut opened| {
        let opening = tokio::time::timeout(
            STREAMS_TIMEOUT,
            Streams::open(&mut opened, protocol, options),
        );
        let Ok(Some(Streams {
            error,
            stdin,
            stdout,
            stderr,
            resize,
        })) = opening.await
        else {
            return tracing::debug!("a client did not open the streams that it asked for");
        };

        let (to, input) = mpsc::channel(STREAM_CHUNKS_IN_FLIGHT);
        let (output, from) = mpsc::channel(STREAM_CHUNKS_IN_FLIGHT);
        let split =
            |stream: Option<Stream>| stream.map(|stream| (stream.data, stream.output)).unzip();
        let (stdin, stdin_output) = split(stdin);
        let (resize, resize_output) = split(resize);
        let outputs = [stdout, stderr, error].map(|stream| stream.map(|stream| stream.output));
        let all: Vec<StreamOutput> = outputs
            .iter()
            .cloned()
            .chain([stdin_output, resize_output])
            .flatten()
            .collect();

        let receiving = async {
            tokio::join!(read_stdin(stdin, &to), read_sizes(resize, &to));
            // No more streams are opened, so this is the end of the connection.
            while opened.recv().await.is_some() {}
            drop(to);
        };
        let working = async {
            tokio::join!(run(start, input, output), write(outputs, from, protocol));
        };
        tokio::pin!(working);
        tokio::select! {
            () = &mut working => {}
            () = receiving => working.await,
        }

        // Clients wait for the end of each stream.
        for output in all {
            output.finish().await;
        }
    })
    .await;
}

async fn read_stdin(stdin: Option<mpsc::Receiver<Bytes>>, to: &mpsc::Sender<FromClient>) {
    let Some(mut stdin) = stdin else { return };
    while let Some(data) = stdin.recv().await {
        let _ = to.send(FromClient::Stdin(data)).await;
    }
    let _ = to.send(FromClient::StdinEnded).await;
}

/// Reads JSON objects, which may arrive in pieces.
async fn read_sizes(resize: Option<mpsc::Receiver<Bytes>>, to: &mpsc::Sender<FromClient>) {
    let Some(mut resize) = resize else { return };
    let mut buffer = BytesMut::new();
    while let Some(data) = resize.recv().await {
        buffer.extend_from_slice(&data);
        let mut sizes = serde_json::Deserializer::from_slice(&buffer).into_iter::<Size>();
        let mut last = None;
        while let Some(Ok(size)) = sizes.next() {
            last = Some(size);
        }
        let read = sizes.byte_offset();
        let _ = buffer.split_to(read);

        // Only the newest size matters to a terminal.
        if let Some(size) = last {
            let _ = to.send(size.into()).await;
        }
        if buffer.len() > RESIZE_BYTES_MAX {
            return;
        }
    }
}

/// Writes to stdout, stderr and the error stream.
async fn write(
    [stdout, stderr, error]: [Option<StreamOutput>; 3],
    mut from: mpsc::Receiver<ToClient>,
    protocol: SpdyProtocol,
) {
    while let Some(output) = from.recv().await {
        let (stream, data) = match output {
            ToClient::Stdout(data) => (&stdout, data),
            ToClient::Stderr(data) => (&stderr, data),
            ToClient::Ended(outcome) => (&error, status::message(&outcome, protocol.form).into()),
        };
        if let Some(stream) = stream
            && !stream.send(data).await
        {
            return;
        }
    }
}
