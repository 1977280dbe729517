//! Lingering close, for a server that shuts down.
//!
//! A request may cross the last GOAWAY. A closed socket answers it with RST, and the client's next
//! write fails before it has read that the request is safe to retry. So the server only closes its
//! own direction, and discards what arrives until the client has closed too. grpc-go does the same.

#![allow(clippy::disallowed_methods, reason = "sets a timer")]

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;

use crate::limits::LINGER;

const DISCARD_BYTES: usize = 4096;

/// Lingers only after `shutdown`: until then, a closing connection must free its slot at once.
pub struct Lingering<I> {
    io: I,
    shutdown: CancellationToken,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<I> Lingering<I> {
    pub fn new(io: I, shutdown: CancellationToken) -> Self {
        Self {
            io,
            shutdown,
            deadline: None,
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Lingering<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buf)
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Lingering<I> {
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self {
            io,
            shutdown,
            deadline,
        } = self.get_mut();
        if deadline.is_none() {
            ready!(Pin::new(&mut *io).poll_shutdown(context))?;
        }
        if !shutdown.is_cancelled() {
            // Only a shutdown of the whole server lingers.
            return Poll::Ready(Ok(()));
        }

        let deadline = deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(LINGER)));
        let mut discarded = [0; DISCARD_BYTES];
        while deadline.as_mut().poll(context).is_pending() {
            let mut buf = ReadBuf::new(&mut discarded);
            ready!(Pin::new(&mut *io).poll_read(context, &mut buf))?;
            if buf.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }
}
