//! A connection that fails when nothing has passed through it for a while.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// One limit for all that can stall: a pod that does not answer, a client that does not read or send, an abandoned WebSocket.
#[derive(Debug)]
pub(crate) struct Watched<I> {
    io: I,
    silence_max: Duration,
    last: Instant,
    /// Reset only when it fires, because that costs more than reading the clock.
    timer: Pin<Box<Sleep>>,
}

impl<I> Watched<I> {
    pub(crate) fn new(io: I, silence_max: Duration) -> Self {
        Self { io, silence_max, last: Instant::now(), timer: Box::pin(sleep(silence_max)) }
    }

    fn check<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.last = Instant::now();
            return polled;
        }
        while self.timer.as_mut().poll(context).is_ready() {
            let end = self.last + self.silence_max;
            if end <= Instant::now() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.timer.as_mut().reset(end);
        }
        Poll::Pending
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Watched<I> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_read(context, buf);
        self.check(context, polled)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Watched<I> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(context, buf);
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
        self.check(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn only_silence_ends_a_connection() {
        const MAX: Duration = Duration::from_millis(500);
        let (near, mut far) = duplex(16);
        let mut near = Watched::new(near, MAX);
        let started = Instant::now();
        let sending = async {
            sleep(MAX / 2).await;
            far.write_all(b"x").await.unwrap();
        };
        let reading = async {
            near.read_u8().await.unwrap();
            near.read_u8().await.unwrap_err().kind()
        };
        let (kind, ()) = tokio::join!(reading, sending);
        assert_eq!(kind, io::ErrorKind::TimedOut);
        assert!(started.elapsed() >= MAX * 3 / 2);
    }
}
