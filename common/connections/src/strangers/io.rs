//! Charges an account for what is read from its connection, and pauses while the budget is
//! exceeded.
//!
//! A connection is wrapped twice. The wrapper below TLS counts what rustls buffers before it has a
//! whole record. The wrapper below HTTP shows the plaintext to [`Usage`], and notes whether the
//! client reads its responses, and how many streams the server resets.
//!
//! Until the account is trusted, both keep these promises:
//!
//! - A read returns at most [`READ_SIZE`] bytes, and they are charged before the caller sees them.
//! - Nothing is read while the budget is exceeded, except from a visitor that is charged nothing.
//! - An eviction wakes a waiting read, and fails it and all later ones with [`NoMemory`]. Below
//!   HTTP, it also fails a write that has to wait.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::Account;
use super::pacing::{Room, Turn};
use super::usage::{READ_SIZE, Usage};
use crate::resets::{FrameScanner, RST_STREAM};
use crate::{NoMemory, OnWake};

impl Account {
    /// Wraps the socket below TLS.
    pub fn below_tls<I>(self: &Arc<Self>, io: I) -> MeteredIo<I> {
        MeteredIo::new(io, self.clone(), Layer::BelowTls)
    }

    /// Wraps what hyper reads.
    pub fn below_http<I>(self: &Arc<Self>, io: I) -> MeteredIo<I> {
        MeteredIo::new(io, self.clone(), Layer::BelowHttp)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Layer {
    BelowTls,
    BelowHttp,
}

/// A call on the writing side of a stream.
#[derive(Clone, Copy, PartialEq)]
enum Call {
    Write,
    Flush,
    Shutdown,
}

/// A stream that fails once its connection is evicted, also after an upgrade.
pub struct MeteredIo<I> {
    io: I,
    account: Arc<Account>,
    layer: Layer,
    /// Whether a write had to wait, and no flush has completed since.
    is_write_blocked: bool,
    evicted: OnWake<WaitForCancellationFutureOwned>,
    /// Whether `evicted` has completed, after which it must not be polled.
    is_evicted: bool,
    /// Bytes of plaintext that were read since the connection's last turn.
    burst: usize,
    turn: Turn,
    room: Room,
    sent: FrameScanner,
}

impl<I> MeteredIo<I> {
    fn new(io: I, account: Arc<Account>, layer: Layer) -> Self {
        Self {
            io,
            evicted: OnWake::new(Box::pin(account.evicted.clone().cancelled_owned())),
            account,
            layer,
            is_write_blocked: false,
            is_evicted: false,
            burst: 0,
            turn: Turn::default(),
            room: Room::default(),
            sent: FrameScanner::of_server(),
        }
    }

    /// Fails if the connection is evicted. Otherwise, an eviction will wake the task.
    fn check_eviction(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.is_evicted = self.is_evicted || Pin::new(&mut self.evicted).poll(context).is_ready();
        if self.is_evicted {
            return Err(io::Error::new(io::ErrorKind::OutOfMemory, NoMemory));
        }
        Ok(())
    }

    /// Charges for the resets among the first `size` bytes of `slices`, which have been written.
    fn note_resets(&mut self, slices: &[io::IoSlice<'_>], mut size: usize) {
        if self.layer == Layer::BelowTls || self.account.is_trusted() {
            return;
        }

        let mut resets = 0;
        for slice in slices {
            let written = &slice[..size.min(slice.len())];
            size -= written.len();
            let note = |kind| resets += usize::from(kind == RST_STREAM);
            self.sent.scan(written, note);
        }
        if resets > 0 {
            self.account.charge_resets(resets);
        }
    }

    /// Notes whether the client takes what is written. Returns `polled`, or an error in place of a
    /// wait if the connection is evicted.
    fn note_write<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
        call: Call,
    ) -> Poll<io::Result<T>> {
        if self.layer == Layer::BelowTls || self.account.is_trusted() {
            return polled;
        }

        // TLS accepts writes into its own buffer, so only a flush shows that the client reads.
        let is_blocked = polled.is_pending() || (self.is_write_blocked && call != Call::Flush);
        if is_blocked != self.is_write_blocked {
            self.is_write_blocked = is_blocked;
            self.account
                .update(|usage| usage.set_write_blocked(is_blocked));
        }

        if polled.is_pending() {
            self.check_eviction(context)?;
        }
        polled
    }
}

impl<I: AsyncRead + Unpin> MeteredIo<I> {
    /// Waits for the connection's turn and for room, and then reads at most [`READ_SIZE`] bytes.
    fn poll_piece(
        &mut self,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Decoding megabytes, of one connection or of many, would delay all other tasks, such as a
        // member's heartbeats.
        if self.burst >= READ_SIZE && self.account.is_stranger() {
            self.turn = Turn::queue(&self.account);
            self.burst = 0;
        }

        ready!(self.turn.poll(context));
        ready!(self.room.poll(&self.account, context));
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
        this.check_eviction(context)?;

        let start = buf.filled().len();
        let polled = this.poll_piece(context, buf);
        let read = &buf.filled()[start..];

        let account = &this.account;
        match (this.layer, polled.is_ready()) {
            (Layer::BelowTls, true) => account.update(|usage| usage.read_encrypted(read.len())),
            (Layer::BelowTls, false) => {}
            (Layer::BelowHttp, true) => {
                this.burst = this.burst.saturating_add(read.len());
                account.update(|usage| usage.read_plaintext(read));
            }
            // hyper asks for more only when it has parsed all that it can.
            (Layer::BelowHttp, false) => account.update(Usage::drained),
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
        if let Poll::Ready(Ok(size)) = polled {
            self.note_resets(&[io::IoSlice::new(bytes)], size);
        }
        self.note_write(context, polled, Call::Write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(context, slices);
        if let Poll::Ready(Ok(size)) = polled {
            self.note_resets(slices, size);
        }
        self.note_write(context, polled, Call::Write)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_flush(context);
        self.note_write(context, polled, Call::Flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_shutdown(context);
        self.note_write(context, polled, Call::Shutdown)
    }
}
