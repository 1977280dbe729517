//! Accepts requests from etcdctl 3.4 with a URL as `:authority`, which `h2` would reset.
//!
//! `endpoint status`, `endpoint hashkv`, `defrag` and `move-leader` send `:authority: http://host:port`, because
//! grpc-go's `passthrough` resolver uses the URL as it is. Renaming the field to `host` in the first request is enough:
//! it changes one byte, and later requests refer to the same entry of the HPACK table.
//!
//! A request that arrives in several reads is not repaired. grpc-go sends it in one write of about 150 bytes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;

/// HPACK literals with incremental indexing, named by an entry of the static table (RFC 7541 §6.2.1).
const AUTHORITY: u8 = 0x40 | 1;
const HOST: u8 = 0x40 | 38;
/// `http://` in HPACK's Huffman code, without the last bit.
const HTTP_URL: &[u8] = &[0x9d, 0x29, 0xae, 0xe3, 0x0c];

/// An accepted connection.
#[derive(Debug)]
pub struct UrlAuthority<I> {
    io: I,
    awaits_request: bool,
}

impl<I> UrlAuthority<I> {
    pub fn new(io: I) -> Self {
        Self { io, awaits_request: true }
    }
}

/// Repairs the first request if `read` contains it. Returns whether to inspect the next read too.
fn repair(read: &mut [u8]) -> bool {
    let mut frames = match read.starts_with(PREFACE) {
        true => &mut read[PREFACE.len()..],
        false => read,
    };
    while !frames.is_empty() {
        let Some((head, rest)) = frames.split_at_mut_checked(FRAME_HEAD_BYTES) else { return false };
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        // Also ends the inspection of HTTP/1.1, whose first letters are an impossible length.
        let Some((payload, next)) = rest.split_at_mut_checked(length) else { return false };
        if head[3] == HEADERS {
            rename_url_authority(payload);
            return false;
        }
        frames = next;
    }
    true
}

fn rename_url_authority(block: &mut [u8]) {
    // The byte between name and value is the value's length.
    let is_url = |field: &[u8]| field[0] == AUTHORITY && field[2..] == *HTTP_URL;
    if let Some(at) = block.windows(2 + HTTP_URL.len()).position(is_url) {
        block[at] = HOST;
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for UrlAuthority<I> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buf.filled().len();
        ready!(Pin::new(&mut this.io).poll_read(cx, buf))?;
        if this.awaits_request {
            this.awaits_request = repair(&mut buf.filled_mut()[start..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for UrlAuthority<I> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let io = Pin::new(&mut self.get_mut().io);
        match bufs {
            // A small response: `send` takes 4.4 µs, `writev` 4.7.
            [buf] => io.poll_write(cx, buf),
            _ => io.poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// HEADERS from `etcdctl --endpoints http://127.0.0.1:2379 endpoint status` (3.4.23), up to `:authority`.
    const REQUEST: &[u8] = b"\x00\x00\x2c\x01\x04\x00\x00\x00\x01\x83\x86\
        \x45\x97\x60\xa9\x24\x88\x2d\x9d\xcb\x65\x71\xaf\xa0\x66\xa9\x25\xa8\x75\x10\xac\x6e\x48\xd3\x6a\x3f\
        \x41\x8f\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f";
    const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";

    #[test]
    fn a_url_authority_becomes_a_host_header() {
        let name = REQUEST.iter().position(|byte| *byte == AUTHORITY).unwrap();
        for before in [&[][..], SETTINGS, &[PREFACE, SETTINGS].concat()] {
            let sent = [before, REQUEST].concat();
            let mut read = sent.clone();
            assert!(!repair(&mut read));
            let mut expected = sent;
            expected[before.len() + name] = HOST;
            assert_eq!(read, expected);
        }
    }

    #[test]
    fn only_the_first_request_is_inspected() {
        for (read, awaits_request) in [
            (PREFACE.to_vec(), true),
            ([PREFACE, SETTINGS].concat(), true),
            ([SETTINGS, &REQUEST[..30]].concat(), false),
            // `:authority: localhost`, and a URL in the next frame.
            ([b"\0\0\x08\x01\x04\0\0\0\x01\x41\x86\xa0\xe4\x1d\x13\x9d\x09", REQUEST].concat(), false),
            (b"GET / HTTP/1.1\r\nhost: http://localhost\r\n\r\n".to_vec(), false),
        ] {
            let mut unchanged = read.clone();
            assert_eq!(repair(&mut unchanged), awaits_request);
            assert_eq!(unchanged, read);
        }
    }
}
