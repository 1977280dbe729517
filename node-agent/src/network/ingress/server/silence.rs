//! A connection that fails when nothing has passed through it for a while.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// Limits all that can stall: a pod that does not answer, a client that does not read or send, an
/// abandoned WebSocket.
#[derive(Debug)]
pub(crate) struct IdleTimeout<I> {
    io: I,
    read_max: Duration,
    /// Applies instead while the other side accepts no data.
    write_max: Duration,
    is_write_blocked: bool,
    last: Instant,
    /// Postponed only when it fires, because that costs more than reading the clock.
    timer: Pin<Box<Sleep>>,
}

impl<I> IdleTimeout<I> {
    pub(crate) fn new(io: I, read_max: Duration, write_max: Duration) -> Self {
        let timer = Box::pin(sleep(read_max));
        Self {
            io,
            read_max,
            write_max,
            is_write_blocked: false,
            last: Instant::now(),
            timer,
        }
    }

    fn check<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.last = Instant::now();
            return polled;
        }

        let end = self.last
            + if self.is_write_blocked {
                self.write_max
            } else {
                self.read_max
            };
        // The timer is not reset at each read or write: a later deadline is set only once it fires.
        if end < self.timer.deadline() {
            self.timer.as_mut().reset(end);
        }
        while self.timer.as_mut().poll(context).is_ready() {
            if end <= Instant::now() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.timer.as_mut().reset(end);
        }
        Poll::Pending
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for IdleTimeout<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_read(context, buf);
        self.check(context, polled)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for IdleTimeout<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(context, buf);
        self.is_write_blocked = polled.is_pending();
        self.check(context, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(context, bufs);
        self.is_write_blocked = polled.is_pending();
        self.check(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn only_silence_ends_a_connection() {
        const MAX: Duration = Duration::from_millis(500);
        let (near, mut far) = duplex(16);
        let mut near = IdleTimeout::new(near, MAX, MAX);
        assert!(near.read_u8().now_or_never().is_none());

        // Nothing reads meanwhile, so the byte counts even if this sleep ends late.
        sleep(MAX / 2).await;
        let sent = Instant::now();
        far.write_all(b"x").await.unwrap();
        near.read_u8().await.unwrap();

        let error = near.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(sent.elapsed() >= MAX);
    }

    #[tokio::test]
    async fn a_blocked_write_has_its_own_limit() {
        let (near, _far) = duplex(1);
        let mut near = IdleTimeout::new(near, Duration::from_secs(3600), Duration::from_millis(1));
        let written = tokio::time::timeout(Duration::from_secs(30), near.write_all(b"xy"))
            .await
            .unwrap();
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
