//! `/portForward`: connects clients to ports of a pod, over SPDY or WebSocket.

use std::collections::HashMap;
use std::io;

use axum::extract::ws::{CloseFrame, Message, Utf8Bytes, WebSocket, close_code};
use bytes::{Bytes, BytesMut};
use futures::stream::{FuturesUnordered, SplitStream};
use futures::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

use super::idle::Activity;
use super::session::Pod;
use super::spdy::{self, Stream, StreamOutput};
use super::streaming::channels::{self, Encoding};
use super::streaming::options;
use crate::limits::{CLOSE_LINGER, STREAM_CHUNK_BYTES, STREAM_CHUNKS_IN_FLIGHT};

/// The client's end of a connection to a port.
enum Client {
    Stream(StreamOutput),
    Channel {
        number: usize,
        messages: mpsc::Sender<(usize, Bytes)>,
    },
}

impl Client {
    /// `false`: the client is gone.
    async fn send(&self, data: Bytes) -> bool {
        match self {
            Self::Stream(output) => output.send(data).await,
            Self::Channel { number, messages } => messages.send((*number, data)).await.is_ok(),
        }
    }
}

/// Connects to the port and copies both ways.
async fn forward(
    pod: &Pod,
    port: u16,
    mut data: mpsc::Receiver<Bytes>,
    client: &Client,
) -> io::Result<()> {
    let (mut read, mut write) = pod.sessions.connect(&pod.uid, port).await?.into_split();

    let to_pod = async {
        while let Some(data) = data.recv().await {
            if write.write_all(&data).await.is_err() {
                return;
            }
        }
        let _ = write.shutdown().await;
    };

    let from_pod = async {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(STREAM_CHUNK_BYTES);
            match read.read_buf(&mut buffer).await {
                Ok(0) => return Ok(()),
                Ok(_) if client.send(buffer.split().freeze()).await => {}
                Ok(_) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    };

    tokio::pin!(to_pod, from_pod);
    tokio::select! {
        // The pod may answer after the client has sent everything.
        () = &mut to_pod => from_pod.await,
        result = &mut from_pod => result,
    }
}

/// Serves a client that speaks SPDY. Each connection is a pair of streams with the same
/// `requestid`.
pub(crate) async fn over_spdy(io: impl AsyncRead + AsyncWrite, pod: Pod) {
    spdy::serve(io, async move |mut opened| {
        let mut waiting: HashMap<String, Stream> = HashMap::new();
        let mut connections = FuturesUnordered::new();
        loop {
            let stream = tokio::select! {
                stream = opened.recv() => stream,
                Some(()) = connections.next() => continue,
            };
            let Some(stream) = stream else { return };
            let request = stream.header("requestid").to_owned();

            // Forget connections that the client gave up.
            waiting.retain(|_, stream| !stream.reset.is_cancelled());
            match waiting.remove(&request) {
                None => drop(waiting.insert(request, stream)),
                Some(other) if stream.header("streamtype") == "data" => {
                    connections.push(forward_stream(pod.clone(), stream, other));
                }
                Some(other) => connections.push(forward_stream(pod.clone(), other, stream)),
            }
        }
    })
    .await;
}

async fn forward_stream(pod: Pod, data: Stream, error: Stream) {
    let port = options::port(data.header("port"));
    let Stream {
        data,
        reset,
        output,
        ..
    } = data;
    let client = Client::Stream(output.clone());

    let forwarding = async {
        let port = port.map_err(|error| error.to_string())?;
        forward(&pod, port, data, &client)
            .await
            .map_err(|why| failure(port, &pod, &why))
    };
    tokio::select! {
        result = forwarding => if let Err(why) = result {
            error.output.send(why.into()).await;
        },
        () = reset.cancelled() => {}
    }

    output.finish().await;
    error.output.finish().await;
}

fn failure(port: u16, pod: &Pod, why: &io::Error) -> String {
    format!("error forwarding port {port} to pod {}: {why}", pod.name)
}

/// Serves a client that speaks SPDY in WebSocket messages.
pub(crate) async fn over_tunnel(socket: WebSocket, pod: Pod) {
    let (sink, messages) = socket.split();
    let bytes = messages.filter_map(async |message| match message {
        Ok(Message::Binary(data)) => Some(Ok(data)),
        Ok(_) => None,
        Err(error) => Some(Err(io::Error::other(error))),
    });
    let sink = sink
        .sink_map_err(io::Error::other)
        .with(async |data: Bytes| Ok::<_, io::Error>(Message::Binary(data)));

    let read = StreamReader::new(Box::pin(bytes));
    let write = SinkWriter::new(CopyToBytes::new(Box::pin(sink)));
    over_spdy(tokio::io::join(read, write), pod).await;
}

/// Serves a client that has two channels for each port: one for data, one for an error. Each starts
/// with the port's number.
pub(crate) async fn over_channels(
    socket: WebSocket,
    encoding: Encoding,
    ports: Vec<u16>,
    pod: Pod,
) {
    let (mut sink, messages) = socket.split();
    let (output, mut queue) = mpsc::channel::<(usize, Bytes)>(STREAM_CHUNKS_IN_FLIGHT);
    let activity = Activity::default();

    let (senders, receivers): (Vec<_>, Vec<_>) = ports
        .iter()
        .map(|_| mpsc::channel(STREAM_CHUNKS_IN_FLIGHT))
        .unzip();
    let connections: FuturesUnordered<_> = ports
        .iter()
        .zip(receivers)
        .enumerate()
        .map(|(at, (port, data))| forward_channels(pod.clone(), *port, at, data, output.clone()))
        .collect();
    // The queue then ends with the last connection.
    drop(output);

    let sending = async {
        while let Some((channel, data)) = queue.recv().await {
            activity.seen();
            let data = channels::encode(encoding, u8::try_from(channel).unwrap_or(u8::MAX), &data);
            let message = match encoding {
                Encoding::Binary => Message::Binary(data),
                Encoding::Base64 => Message::text(String::from_utf8_lossy(&data).into_owned()),
            };
            if sink.send(message).await.is_err() {
                return;
            }
        }

        let normal = CloseFrame {
            code: close_code::NORMAL,
            reason: Utf8Bytes::default(),
        };
        let _ = sink.send(Message::Close(Some(normal))).await;
    };

    let receiving = receive(messages, encoding, senders, &activity);
    let working = async {
        tokio::join!(connections.collect::<()>(), sending);
    };
    tokio::pin!(receiving, working);
    tokio::select! {
        () = &mut working => activity.drain(receiving).await,
        // The pods still get what the client has sent before it left.
        () = &mut receiving => drop(tokio::time::timeout(CLOSE_LINGER, working).await),
        () = activity.ceased() => {}
    }
}

async fn forward_channels(
    pod: Pod,
    port: u16,
    at: usize,
    data: mpsc::Receiver<Bytes>,
    messages: mpsc::Sender<(usize, Bytes)>,
) {
    let channel = |number| Client::Channel {
        number,
        messages: messages.clone(),
    };
    let client = channel(2 * at);
    let error = channel(2 * at + 1);

    let number = Bytes::copy_from_slice(&port.to_le_bytes());
    client.send(number.clone()).await;
    error.send(number).await;

    if let Err(why) = forward(&pod, port, data, &client).await {
        error.send(failure(port, &pod, &why).into()).await;
    }
}

async fn receive(
    mut messages: SplitStream<WebSocket>,
    encoding: Encoding,
    ports: Vec<mpsc::Sender<Bytes>>,
    activity: &Activity,
) {
    while let Some(Ok(message)) = messages.next().await {
        activity.seen();
        let data = match message {
            Message::Binary(data) => data,
            Message::Text(text) => text.into(),
            // The library answers them during the next read, which ends the stream after a Close.
            Message::Ping(_) | Message::Pong(_) | Message::Close(_) => continue,
        };

        if let Some(channels::Message::Data { channel, data }) =
            channels::decode(encoding, false, data)
            && channel % 2 == 0
            && let Some(port) = ports.get(usize::from(channel / 2))
        {
            // Fails once the pod has closed the connection.
            let _ = port.send(data).await;
        }
    }
}
