//! Sends a large frame as one chunk of HTTP/1.1, although it leaves its buffer in pieces.
//!
//! Some clients parse each chunk by itself. But hyper makes a chunk of each piece, and if it had the
//! whole frame, nobody could take that memory back or see whether the client reads. So these pieces
//! bypass hyper: the [`ResponseBody`](crate::ResponseBody) leaves one at a time here, and the
//! socket writes it when hyper flushes. hyper flushes only after it has written all that it holds,
//! so the chunk lands between two of its own.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Links the responses of one connection to its socket.
#[derive(Clone, Default)]
pub struct WholeChunks(Arc<Mutex<Outbox>>);

#[derive(Default)]
struct Outbox {
    /// The line with the chunk's size, a piece, and the chunk's end. Each may be empty.
    unwritten: [Bytes; 3],
    /// Bytes of the chunk that the body still has.
    missing: usize,
    /// Waits until all is written.
    body: Option<Waker>,
}

impl Outbox {
    fn is_empty(&self) -> bool {
        self.unwritten.iter().all(Bytes::is_empty)
    }

    fn advance(&mut self, mut written: usize) {
        for part in &mut self.unwritten {
            let size = written.min(part.len());
            part.advance(size);
            written -= size;
        }
    }
}

impl WholeChunks {
    /// Wraps what hyper writes to.
    pub fn below_http<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: I,
    ) -> impl AsyncRead + AsyncWrite + Unpin + use<I> {
        ChunkingIo {
            io,
            chunks: self.clone(),
        }
    }

    /// Is ready when the socket has taken the last piece.
    pub(crate) fn poll_written(&self, context: &Context<'_>) -> Poll<()> {
        let mut outbox = self.0.lock();
        if outbox.is_empty() {
            return Poll::Ready(());
        }

        outbox.body = Some(context.waker().clone());
        Poll::Pending
    }

    /// Leaves the next piece of a chunk of `chunk_size` bytes for the socket.
    pub(crate) fn push(&self, piece: Bytes, chunk_size: usize, context: &Context<'_>) {
        let mut outbox = self.0.lock();
        assert!(outbox.is_empty(), "the previous piece has been written");

        let mut start = Bytes::new();
        if outbox.missing == 0 {
            outbox.missing = chunk_size;
            start = format!("{chunk_size:X}\r\n").into();
        }
        outbox.missing -= piece.len();
        let end = if outbox.missing == 0 { "\r\n" } else { "" };
        outbox.unwritten = [start, piece, end.into()];

        // hyper does not know that there is something to flush, and may be about to sleep.
        context.waker().wake_by_ref();
    }
}

struct ChunkingIo<I> {
    io: I,
    chunks: WholeChunks,
}

impl<I: AsyncWrite + Unpin> ChunkingIo<I> {
    fn poll_outbox(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The body is polled by the same task, so nobody waits for this lock.
        let mut outbox = self.chunks.0.lock();
        while !outbox.is_empty() {
            let slices = outbox.unwritten.each_ref().map(|part| IoSlice::new(part));
            match ready!(Pin::new(&mut self.io).poll_write_vectored(context, &slices))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => outbox.advance(written),
            }
        }

        if let Some(body) = outbox.body.take() {
            // An empty `Bytes` still holds its allocation.
            outbox.unwritten = Default::default();
            body.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for ChunkingIo<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buf)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for ChunkingIo<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_outbox(context))?;
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
