//! A client's connection in which the bytes of URLs that hyper would refuse arrive escaped.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::network::ingress::request_lines::{Scanner, escape};

pub(super) struct Escaping<I> {
    io: I,
    scanner: Scanner,
    /// Escaped, and not read yet.
    pending: Bytes,
}

impl<I> Escaping<I> {
    pub(super) fn new(io: I) -> Self {
        Self {
            io,
            scanner: Scanner::default(),
            pending: Bytes::new(),
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Escaping<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.pending.is_empty() {
            let start = buf.filled().len();
            ready!(Pin::new(&mut self.io).poll_read(context, buf))?;
            let positions = self.scanner.scan(&buf.filled()[start..]);
            if positions.is_empty() {
                return Poll::Ready(Ok(()));
            }

            // Escaped, the bytes may no longer fit into `buf`.
            self.pending = escape(&buf.filled()[start..], &positions).into();
            buf.set_filled(start);
        }

        let count = self.pending.len().min(buf.remaining());
        buf.put_slice(&self.pending.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Escaping<I> {
    kontiki_connections::forward_writes!();
}
