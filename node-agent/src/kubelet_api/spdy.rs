//! Drives one SPDY connection: accepts streams and moves their data.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_util::codec::{FramedRead, FramedWrite};
use tokio_util::sync::CancellationToken;

use super::idle::Activity;
use super::streaming::spdy::{Codec, Headers, Received, Sent};
use crate::limits::{SPDY_STREAMS_MAX, STREAM_CHUNK_BYTES, STREAM_CHUNKS_IN_FLIGHT};

/// A stream that the client has opened.
#[derive(Debug)]
pub(crate) struct Stream {
    pub headers: Headers,
    /// Closed when the client ends or resets the stream, or is gone.
    pub data: mpsc::Receiver<Bytes>,
    /// Cancelled when the client has lost interest in the stream, or is gone.
    pub reset: CancellationToken,
    pub output: StreamOutput,
}

impl Stream {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map_or("", |(_, value)| value)
    }
}

/// Sends data to the client.
#[derive(Clone, Debug)]
pub(crate) struct StreamOutput {
    stream: u32,
    frames: mpsc::Sender<Sent>,
    /// Tells the connection that the stream is still in use.
    _in_use: Arc<()>,
}

impl StreamOutput {
    /// Waits while the client is slow. `false`: the client is gone.
    pub(crate) async fn send(&self, data: Bytes) -> bool {
        self.frames
            .send(Sent::Data {
                stream: self.stream,
                data,
                ends: false,
            })
            .await
            .is_ok()
    }

    pub(crate) async fn finish(&self) {
        let _ = self
            .frames
            .send(Sent::Data {
                stream: self.stream,
                data: Bytes::new(),
                ends: true,
            })
            .await;
    }
}

/// Serves the connection until `handle` has finished and everything is sent. `handle` gets the
/// streams in the order in which they are opened, and should finish soon after there are no more.
pub(crate) async fn serve<F: Future<Output = ()>>(
    io: impl AsyncRead + AsyncWrite,
    handle: impl FnOnce(mpsc::Receiver<Stream>) -> F,
) {
    let (read, write) = tokio::io::split(io);
    let mut received = FramedRead::with_capacity(read, Codec::default(), STREAM_CHUNK_BYTES);
    let (frames, queue) = mpsc::channel(STREAM_CHUNKS_IN_FLIGHT);
    let (opened, streams) = mpsc::channel(STREAM_CHUNKS_IN_FLIGHT);
    let activity = Activity::default();

    let working = async {
        let handling = handle(streams);
        tokio::pin!(handling);
        let reader = Reader {
            frames,
            opened,
            activity: activity.clone(),
            streams: HashMap::new(),
            last_stream: 0,
        };
        tokio::select! {
            () = &mut handling => return,
            () = reader.run(&mut received) => {}
            () = activity.ceased() => return,
        }
        handling.await;
    };
    tokio::join!(
        working,
        write_frames(FramedWrite::new(write, Codec::default()), queue, &activity)
    );

    // Closing a socket with unread data would discard what the client has not received yet.
    let receiving = async {
        while let Some(Ok(_)) = received.next().await {
            activity.seen();
        }
    };
    activity.drain(receiving).await;
}

async fn write_frames(
    mut to: FramedWrite<impl AsyncWrite + Unpin, Codec>,
    mut queue: mpsc::Receiver<Sent>,
    activity: &Activity,
) {
    while let Some(frame) = queue.recv().await {
        activity.seen();
        let mut written = to.feed(frame).await;
        // One flush for all queued frames.
        if queue.is_empty() && written.is_ok() {
            written = to.flush().await;
        }
        if let Err(error) = written {
            return tracing::debug!(%error, "a streaming client is gone");
        }
    }

    let _ = to.send(Sent::GoAway { last_stream: 0 }).await;
    let _ = to.close().await;
}

/// The receiving half of a connection. Drops all streams when the client is gone.
struct Reader {
    frames: mpsc::Sender<Sent>,
    opened: mpsc::Sender<Stream>,
    activity: Activity,
    streams: HashMap<u32, Open>,
    last_stream: u32,
}

struct Open {
    /// `None` once the client has ended the stream.
    data: Option<mpsc::Sender<Bytes>>,
    reset: CancellationToken,
    in_use: Weak<()>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.reset.cancel();
    }
}

impl Reader {
    async fn run(mut self, received: &mut FramedRead<impl AsyncRead + Unpin, Codec>) {
        while let Some(frame) = received.next().await {
            self.activity.seen();
            match frame {
                Ok(frame) => self.handle(frame).await,
                Err(error) => return tracing::debug!(%error, "a streaming client failed"),
            }
        }
    }

    /// Waits while a stream's reader is slow. As in Kubernetes, other streams of the connection
    /// then wait, too: the clients have no flow control.
    async fn handle(&mut self, frame: Received) {
        match frame {
            Received::Opened {
                stream,
                headers,
                ends,
            } => self.open(stream, headers, ends).await,
            Received::Data { stream, data, ends } => {
                let Some(open) = self.streams.get_mut(&stream) else {
                    return;
                };
                if !data.is_empty()
                    && let Some(sender) = &open.data
                {
                    // Fails if nobody reads the stream.
                    let _ = sender.send(data).await;
                }
                if ends {
                    open.data = None;
                }
            }
            Received::Reset { stream } => {
                self.streams.remove(&stream);
            }
            Received::Ping(id) => {
                let _ = self.frames.send(Sent::Ping(id)).await;
            }
            Received::GoAway => {}
        }
    }

    async fn open(&mut self, stream: u32, headers: Headers, ends: bool) {
        // A client's stream ids are odd, and increase.
        let is_valid = stream % 2 == 1 && stream > self.last_stream;
        self.streams
            .retain(|_, open| open.in_use.strong_count() > 0);
        if !is_valid || self.streams.len() >= SPDY_STREAMS_MAX {
            let _ = self.frames.send(Sent::Refuse { stream }).await;
            return;
        }

        self.last_stream = stream;
        let (sender, data) = mpsc::channel(STREAM_CHUNKS_IN_FLIGHT);
        let reset = CancellationToken::new();
        let in_use = Arc::new(());
        let open = Open {
            data: (!ends).then_some(sender),
            reset: reset.clone(),
            in_use: Arc::downgrade(&in_use),
        };
        self.streams.insert(stream, open);

        let output = StreamOutput {
            stream,
            frames: self.frames.clone(),
            _in_use: in_use,
        };
        // Queued before the handler gets the stream, so that the reply precedes its data.
        let _ = self.frames.send(Sent::Accept { stream }).await;
        let _ = self
            .opened
            .send(Stream {
                headers,
                data,
                reset,
                output,
            })
            .await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// SYN_STREAM without headers, DATA that ends the stream, PING.
    fn request() -> Vec<u8> {
        let block = [0x78, 0x01, 0, 4, 0, 0xfb, 0xff, 0, 0, 0, 0];
        let open = [
            0x80,
            3,
            0,
            1,
            0,
            0,
            0,
            10 + 11,
            0,
            0,
            0,
            1,
            0,
            0,
            0,
            0,
            0,
            0,
        ];
        let rest = [
            0, 0, 0, 1, 1, 0, 0, 2, b'h', b'i', 0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 7,
        ];
        [&open[..], &block, &rest].concat()
    }

    #[tokio::test]
    async fn streams_are_accepted_and_echoed() {
        let (mut client, server) = tokio::io::duplex(1024);
        let serving = tokio::spawn(serve(server, async |mut streams| {
            let mut stream = streams.recv().await.unwrap();
            while let Some(data) = stream.data.recv().await {
                stream.output.send(data).await;
            }
            stream.output.finish().await;
            // The end of the connection.
            assert!(streams.recv().await.is_none() && stream.reset.is_cancelled());
        }));
        client.write_all(&request()).await.unwrap();
        let (read, write) = tokio::io::split(client);
        let mut received = FramedRead::new(read, Codec::default());
        let mut echoed = Vec::new();
        while echoed.len() < 3 {
            match received.next().await.unwrap().unwrap() {
                Received::Data { data, ends, .. } => echoed.push((data, ends)),
                Received::Ping(id) => echoed.push((Bytes::from(id.to_string()), false)),
                other => panic!("{other:?}"),
            }
        }
        echoed.sort();
        let data = |text: &'static str, ends| (Bytes::from_static(text.as_bytes()), ends);
        assert_eq!(
            echoed,
            [data("", true), data("7", false), data("hi", false)]
        );

        FramedWrite::new(write, Codec::default())
            .close()
            .await
            .unwrap();
        serving.await.unwrap();
    }
}
