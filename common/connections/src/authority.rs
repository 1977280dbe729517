//! Accepts gRPC requests whose `:authority` is no host and port, which grpc-go ignores and `h2`
//! would reset.
//!
//! etcdctl 3.4 sends a URL there, the Go client 3.5.0 `#initially=[ENDPOINTS]`, and clients on a
//! Unix socket its path. Such a value is overwritten before `h2` reads it. A client whose first
//! request needs that is inspected for as long as it is connected, because it repeats the value
//! whenever its HPACK table has evicted it. Other connections are passed through after their first
//! request.

mod hpack;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// What an HTTP/2 client sends first.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
/// HTTP/2's default, which the server does not raise.
const FRAME_BYTES_MAX: usize = 16 << 10;
const HEADERS: u8 = 1;

/// Flags of a HEADERS frame, each with the bytes that it puts before the fields.
const PREFIXES: [(u8, usize); 2] = [(0x08, 1), (0x20, 5)];

/// An accepted connection.
#[derive(Debug)]
pub struct UrlAuthority<I> {
    io: I,
    frames: Frames,
}

impl<I> UrlAuthority<I> {
    pub fn new(io: I) -> Self {
        Self {
            io,
            frames: Frames::default(),
        }
    }
}

/// Holds back each HEADERS frame until it is complete.
#[derive(Debug, Default)]
struct Frames {
    stage: Stage,
    held: BytesMut,
    /// The bytes at the start of `held` that may be read.
    inspected: usize,
    /// The bytes of the current frame that need no inspection.
    to_skip: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Preface,
    FirstRequest,
    EveryRequest,
    Done,
}

impl Frames {
    /// An empty `read` is the end of the connection.
    fn push(&mut self, read: &[u8]) {
        if read.is_empty() {
            self.stage = Stage::Done;
        }
        self.held.extend_from_slice(read);

        while self.stage != Stage::Done {
            let skipped = self.to_skip.min(self.held.len() - self.inspected);
            self.inspected += skipped;
            self.to_skip -= skipped;

            let Some(length) = self.inspect() else { return };
            self.to_skip = length;
        }
        self.inspected = self.held.len();
    }

    /// Inspects the preface or the next frame, and returns its length. `None` if too little of it
    /// has arrived.
    fn inspect(&mut self) -> Option<usize> {
        let rest = &mut self.held[self.inspected..];
        if self.stage == Stage::Preface {
            let is_http2 = rest
                .iter()
                .zip(PREFACE)
                .all(|(read, expected)| read == expected);
            if is_http2 && rest.len() < PREFACE.len() {
                return None;
            }
            self.stage = if is_http2 {
                Stage::FirstRequest
            } else {
                Stage::Done
            };
            return Some(PREFACE.len());
        }

        let (&mut [high, middle, low, kind, flags, ..], rest) =
            rest.split_first_chunk_mut::<FRAME_HEAD_BYTES>()?;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if kind == HEADERS && length <= FRAME_BYTES_MAX {
            let prefixes = PREFIXES.iter().filter(|(flag, _)| flags & flag != 0);
            let fields = rest
                .get_mut(..length)?
                .get_mut(prefixes.map(|(_, bytes)| bytes).sum::<usize>()..);
            let is_repaired = fields.is_some_and(hpack::repair_authority);
            if self.stage == Stage::FirstRequest {
                self.stage = if is_repaired {
                    Stage::EveryRequest
                } else {
                    Stage::Done
                };
            }
        }

        Some(FRAME_HEAD_BYTES + length)
    }

    fn pop(&mut self, buf: &mut ReadBuf<'_>) {
        let length = self.inspected.min(buf.remaining());
        buf.put_slice(&self.held.split_to(length));
        self.inspected -= length;

        if self.stage == Stage::Done && self.held.is_empty() {
            // Frees the buffer, which this connection will not need again.
            self.held = BytesMut::new();
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for UrlAuthority<I> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { io, frames } = self.get_mut();
        let start = buf.filled().len();

        while frames.inspected == 0 {
            if frames.stage == Stage::Done || buf.remaining() == 0 {
                return Pin::new(io).poll_read(cx, buf);
            }
            // The caller's buffer serves as scratch space: nothing counts as read before it is
            // inspected.
            ready!(Pin::new(&mut *io).poll_read(cx, buf))?;
            frames.push(&buf.filled()[start..]);
            buf.set_filled(start);
        }

        frames.pop(buf);
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for UrlAuthority<I> {
    crate::forward_writes!();
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
    /// The payload of this frame looks like a request.
    const DATA: &[u8] = b"\0\0\x0c\0\0\0\0\0\x01\0\0\x03\x01\x04\0\0\0\x01\x41\x01/";

    fn request(authority: &[u8; 3]) -> Vec<u8> {
        [
            b"\0\0\x07\x01\x04\0\0\0\x01\x83\x86\x41\x03",
            &authority[..],
        ]
        .concat()
    }

    /// What the server reads, wherever the bytes are cut in two.
    async fn read(sent: &[u8]) -> Vec<u8> {
        let mut results = Vec::new();
        for cut in 0..sent.len() {
            let mut read = Vec::new();
            UrlAuthority::new(sent[..cut].chain(&sent[cut..]))
                .read_to_end(&mut read)
                .await
                .unwrap();
            results.push(read);
        }
        results.dedup();
        assert_eq!(results.len(), 1);
        results.remove(0)
    }

    #[tokio::test]
    async fn every_request_of_such_a_client_is_repaired() {
        let session = |authority| {
            [
                PREFACE,
                SETTINGS,
                &request(authority),
                DATA,
                &request(authority),
            ]
            .concat()
        };
        assert_eq!(read(&session(b"a/b")).await, session(b"xxx"));
    }

    #[tokio::test]
    async fn other_connections_are_unchanged() {
        for sent in [
            [PREFACE, SETTINGS, &request(b"a:1"), &request(b"a/b")].concat(),
            [PREFACE, &request(b"a/b")[..14]].concat(),
            b"POST / HTTP/1.1\r\nhost: http://localhost\r\n\r\n".to_vec(),
        ] {
            assert_eq!(read(&sent).await, sent);
        }
    }
}
