//! Wrappers around sockets.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::Permit;

/// The methods of `AsyncWrite`, for a wrapper that passes all writes on to its field `io`.
#[macro_export]
macro_rules! forward_writes {
    () => {
        fn poll_write(
            mut self: ::std::pin::Pin<&mut Self>,
            ctx: &mut ::std::task::Context<'_>,
            bytes: &[u8],
        ) -> ::std::task::Poll<::std::io::Result<usize>> {
            ::std::pin::Pin::new(&mut self.io).poll_write(ctx, bytes)
        }

        fn poll_write_vectored(
            mut self: ::std::pin::Pin<&mut Self>,
            ctx: &mut ::std::task::Context<'_>,
            slices: &[::std::io::IoSlice<'_>],
        ) -> ::std::task::Poll<::std::io::Result<usize>> {
            let io = ::std::pin::Pin::new(&mut self.io);
            match slices {
                // A small response: `send` takes 4.4 µs, `writev` 4.7.
                [bytes] => io.poll_write(ctx, bytes),
                _ => io.poll_write_vectored(ctx, slices),
            }
        }

        fn is_write_vectored(&self) -> bool {
            self.io.is_write_vectored()
        }

        fn poll_flush(
            mut self: ::std::pin::Pin<&mut Self>,
            ctx: &mut ::std::task::Context<'_>,
        ) -> ::std::task::Poll<::std::io::Result<()>> {
            ::std::pin::Pin::new(&mut self.io).poll_flush(ctx)
        }

        fn poll_shutdown(
            mut self: ::std::pin::Pin<&mut Self>,
            ctx: &mut ::std::task::Context<'_>,
        ) -> ::std::task::Poll<::std::io::Result<()>> {
            ::std::pin::Pin::new(&mut self.io).poll_shutdown(ctx)
        }
    };
}

/// A socket that holds its permit, or another guard, until it is closed.
pub struct GuardedIo<I, G = Arc<Permit>> {
    io: I,
    _guard: G,
}

impl<I, G> GuardedIo<I, G> {
    pub fn new(io: I, guard: G) -> Self {
        Self { io, _guard: guard }
    }
}

impl<I: AsyncRead + Unpin, G: Unpin> AsyncRead for GuardedIo<I, G> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buf)
    }
}

impl<I: AsyncWrite + Unpin, G: Unpin> AsyncWrite for GuardedIo<I, G> {
    forward_writes!();
}
