//! Charges an account for what is read from its connection, and pauses while the budget is
//! exceeded.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinHandle;
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::Account;
use super::usage::{READ_SIZE, Usage};
use crate::{NoMemory, OnWake};

impl Account {
    /// Wraps the socket below TLS.
    pub fn below_tls<I>(self: &Arc<Self>, io: I) -> MeteredIo<I> {
        MeteredIo::new(io, self.clone(), false)
    }

    /// Wraps what hyper reads.
    pub fn below_http<I>(self: &Arc<Self>, io: I) -> MeteredIo<I> {
        MeteredIo::new(io, self.clone(), true)
    }
}

/// A stream that fails once its connection is evicted, also after an upgrade.
pub struct MeteredIo<I> {
    io: I,
    account: Arc<Account>,
    is_plaintext: bool,
    is_write_blocked: bool,
    evicted: OnWake<WaitForCancellationFutureOwned>,
    is_evicted: bool,
    /// Bytes read since its last turn.
    burst: usize,
    turn: Option<JoinHandle<()>>,
    room: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl<I> MeteredIo<I> {
    fn new(io: I, account: Arc<Account>, is_plaintext: bool) -> Self {
        Self {
            io,
            evicted: OnWake::new(Box::pin(account.evicted.clone().cancelled_owned())),
            account,
            is_plaintext,
            is_write_blocked: false,
            is_evicted: false,
            burst: 0,
            turn: None,
            room: None,
        }
    }

    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.is_evicted = self.is_evicted || Pin::new(&mut self.evicted).poll(context).is_ready();
        if self.is_evicted {
            return Err(io::Error::new(io::ErrorKind::OutOfMemory, NoMemory));
        }
        Ok(())
    }

    fn poll_room(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let budget = &self.account.budget;
        // An ordinary visitor is outside of the budget.
        let is_free = !self.account.is_stranger() && self.account.size() == 0;
        if budget.is_exceeded() && !is_free {
            let room = self
                .room
                .get_or_insert_with(|| Box::pin(budget.clone().room()));
            ready!(room.as_mut().poll(context));
        }
        self.room = None;
        Poll::Ready(())
    }

    /// Notes whether the client takes what is written.
    fn written<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
        is_flush: bool,
    ) -> Poll<io::Result<T>> {
        if !self.is_plaintext || self.account.is_trusted() {
            return polled;
        }

        // TLS accepts writes into its own buffer, so only a flush shows that the client reads.
        let is_blocked = polled.is_pending() || (self.is_write_blocked && !is_flush);
        if is_blocked != self.is_write_blocked {
            self.is_write_blocked = is_blocked;
            self.account
                .update(|usage| usage.set_write_blocked(is_blocked));
        }
        if polled.is_pending() {
            self.check(context)?;
        }
        polled
    }
}

impl<I: AsyncRead + Unpin> MeteredIo<I> {
    fn poll_piece(
        &mut self,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Decoding megabytes, of one connection or of many, would delay all other tasks, such as a
        // member's heartbeats.
        if self.burst >= READ_SIZE && self.account.is_stranger() {
            let turn = self.turn.get_or_insert_with(|| self.account.budget.turn());
            // It fails only while the runtime shuts down.
            let _ = ready!(Pin::new(turn).poll(context));
            self.turn = None;
            self.burst = 0;
        }

        ready!(self.poll_room(context));
        if buf.remaining() <= READ_SIZE {
            return Pin::new(&mut self.io).poll_read(context, buf);
        }

        let mut piece = ReadBuf::new(buf.initialize_unfilled_to(READ_SIZE));
        ready!(Pin::new(&mut self.io).poll_read(context, &mut piece))?;
        let count = piece.filled().len();
        buf.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for MeteredIo<I> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.account.is_trusted() {
            return Pin::new(&mut this.io).poll_read(context, buf);
        }
        this.check(context)?;

        let start = buf.filled().len();
        let polled = this.poll_piece(context, buf);
        let read = &buf.filled()[start..];

        if this.is_plaintext {
            this.burst = this.burst.saturating_add(read.len());
        }

        match (polled.is_ready(), this.is_plaintext) {
            (true, true) => this.account.update(|usage| usage.read_plaintext(read)),
            (true, false) => this
                .account
                .update(|usage| usage.read_encrypted(read.len())),
            (false, true) => this.account.update(Usage::drained),
            (false, false) => {}
        }
        polled
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for MeteredIo<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write(context, bytes);
        self.written(context, polled, false)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(context, slices);
        self.written(context, polled, false)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_flush(context);
        self.written(context, polled, true)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_shutdown(context);
        self.written(context, polled, false)
    }
}
