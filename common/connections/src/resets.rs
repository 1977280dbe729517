//! Lets a client cancel any number of calls, within a fixed amount of memory.
//!
//! h2 reads all that has arrived before hyper accepts one stream, and a stream that the client has
//! reset no longer counts as concurrent. h2's own defence is to close the connection at a number of
//! such streams, which a client with deadlines reaches whenever the server pauses. Here reading
//! stops instead, once many new calls have followed a reset, until hyper has dropped the cancelled
//! ones. Resets alone never stop it: a call that is read together with its reset costs no handler.
//!
//! [`crate::Connection`] does this for every server.

mod scanner;
#[cfg(test)]
mod tests;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::scanner::HEADERS;
pub(crate) use self::scanner::{FrameScanner, RST_STREAM};
use crate::limits::CALLS_AFTER_RESET_MAX;

/// The calls of one connection that may occupy memory although they are cancelled.
#[derive(Clone, Default)]
pub(crate) struct Backlog(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    has_reset: bool,
    calls_after_reset: usize,
    suspects: usize,
    reader: Option<Waker>,
}

impl Backlog {
    /// Wraps what hyper reads.
    pub(crate) fn below_http<I>(&self, io: I) -> PacedIo<I> {
        PacedIo {
            io,
            scanner: FrameScanner::of_client(),
            backlog: self.clone(),
        }
    }

    /// Call this before each poll of hyper's connection. The last poll has accepted every stream
    /// that h2 had read.
    pub(crate) fn settle(&self) {
        let mut state = self.0.lock();
        if state.suspects == 0 {
            state.has_reset = false;
            state.calls_after_reset = 0;
        }
    }

    /// Marks a new call if it has arrived among resets. hyper does not tell which call they mean.
    pub(crate) fn suspect(&self) -> Option<Suspect> {
        let mut state = self.0.lock();
        if !state.has_reset {
            return None;
        }

        state.suspects += 1;
        Some(Suspect {
            backlog: self.clone(),
            has_yielded: false,
        })
    }

    fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if state.calls_after_reset < CALLS_AFTER_RESET_MAX {
            return Poll::Ready(());
        }

        if state.suspects == 0 {
            context.waker().wake_by_ref();
        } else {
            state.reader = Some(context.waker().clone());
        }
        Poll::Pending
    }
}

/// A call that may have been cancelled already. Drop it once it is cleared.
pub(crate) struct Suspect {
    backlog: Backlog,
    has_yielded: bool,
}

impl Suspect {
    /// Is pending once: hyper looks for a reset only when a call is pending, and then drops it.
    pub(crate) fn poll_cleared(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.has_yielded {
            return Poll::Ready(());
        }

        self.has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Drop for Suspect {
    fn drop(&mut self) {
        let mut state = self.backlog.0.lock();
        state.suspects -= 1;
        if state.suspects == 0
            && let Some(reader) = state.reader.take()
        {
            reader.wake();
        }
    }
}

/// A stream that is not read while its [`Backlog`] is full.
pub(crate) struct PacedIo<I> {
    io: I,
    scanner: FrameScanner,
    backlog: Backlog,
}

impl<I: AsyncRead + Unpin> AsyncRead for PacedIo<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.backlog.poll_room(context));

        let start = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(context, buf))?;

        let this = self.get_mut();
        let mut state = this.backlog.0.lock();
        let note = |kind| match kind {
            RST_STREAM => state.has_reset = true,
            HEADERS if state.has_reset => state.calls_after_reset += 1,
            _ => {}
        };
        this.scanner.scan(&buf.filled()[start..], note);
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for PacedIo<I> {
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
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
