//! Corks an HTTP/2 connection, so that a small response and its trailers leave in one write.
//!
//! h2 writes and flushes each DATA frame of 256 bytes or more by itself. The trailers then cost a
//! second system call and a second packet, which BBR paces half a round trip behind the first.
//!
//! Such a frame is h2's only write of several slices, and h2 flushes once more before it sleeps.
//! So the frame is held until that second flush. HTTP/1.1 has none, and passes through.

use std::io::{self, IoSlice};
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::CORKED_BYTES_MAX;

/// Room for the trailers, so that they need no second allocation.
const TRAILERS_BYTES: usize = 64;

pub(super) struct Corked<I> {
    io: I,
    /// Known from the first write on.
    is_http2: Option<bool>,
    held: BytesMut,
    /// The last write was a DATA frame, so the next flush is not the last.
    expects_more: bool,
}

impl<I: AsyncWrite + Unpin> Corked<I> {
    pub(super) fn new(io: I) -> Self {
        Self {
            io,
            is_http2: None,
            held: BytesMut::new(),
            expects_more: false,
        }
    }

    fn poll_uncork(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(context, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.held.advance(written),
            }
        }

        // An idle connection keeps no buffer.
        self.held = BytesMut::new();
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Corked<I> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // A server's first frame is SETTINGS, whose length starts with a zero.
        let is_settings = || slices.first().and_then(|slice| slice.first()) == Some(&0);
        let is_data = *self.is_http2.get_or_insert_with(is_settings) && slices.len() > 1;
        let size: usize = slices.iter().map(|slice| slice.len()).sum();

        let fits = self.held.len() + size <= CORKED_BYTES_MAX;
        if fits && (is_data || !self.held.is_empty()) {
            let spare = if is_data { TRAILERS_BYTES } else { 0 };
            self.held.reserve(size + spare);
            for slice in slices {
                self.held.extend_from_slice(slice);
            }
            self.expects_more = is_data;
            return Poll::Ready(Ok(size));
        }

        ready!(self.poll_uncork(context))?;
        Pin::new(&mut self.io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if take(&mut self.expects_more) {
            return Poll::Ready(Ok(()));
        }

        ready!(self.poll_uncork(context))?;
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_uncork(context))?;
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Corked<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buf)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;

    use bytes::Bytes;
    use futures::{StreamExt as _, stream};
    use http_body_util::{BodyExt as _, Empty, StreamBody};
    use hyper::body::{Frame, Incoming};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;
    use crate::member::testing::LONG;

    /// Notes the size of each write.
    struct Recorded(DuplexStream, Arc<Mutex<Vec<usize>>>);

    impl AsyncWrite for Recorded {
        fn poll_write(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.poll_write_vectored(context, &[IoSlice::new(bytes)])
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let written = ready!(Pin::new(&mut self.0).poll_write_vectored(context, slices))?;
            self.1.lock().push(written);
            Poll::Ready(Ok(written))
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncRead for Recorded {
        fn poll_read(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(context, buf)
        }
    }

    #[derive(Clone, Copy, PartialEq)]
    enum After {
        Trailers,
        Silence,
    }

    fn message(size: usize) -> Bytes {
        (0..size).map(|at| (at % 251) as u8).collect()
    }

    /// Calls a corked server through a socket with a buffer of `socket_bytes`.
    async fn call(
        size: usize,
        after: After,
        socket_bytes: usize,
    ) -> (Incoming, Arc<Mutex<Vec<usize>>>) {
        let (near, far) = tokio::io::duplex(socket_bytes);
        let writes = Arc::default();
        let far = TokioIo::new(Corked::new(Recorded(far, Arc::clone(&writes))));

        let service = hyper::service::service_fn(move |_| async move {
            let mut frames = vec![Frame::data(message(size))];
            if after == After::Trailers {
                frames.push(Frame::trailers(http::HeaderMap::new()));
            }
            let frames = stream::iter(frames).chain(stream::pending());
            http::Response::builder().body(StreamBody::new(frames.map(Ok::<_, Infallible>)))
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(far, service));

        let opened =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
        let (mut client, connection) = opened.await.unwrap();
        tokio::spawn(connection);

        let request = http::Request::get("http://etcd/").body(Empty::<Bytes>::new());
        let response = client.send_request(request.unwrap()).await.unwrap();
        (response.into_body(), writes)
    }

    #[tokio::test]
    async fn a_small_response_and_its_trailers_leave_in_one_write() {
        let (body, writes) = call(3000, After::Trailers, 1 << 20).await;
        assert_eq!(body.collect().await.unwrap().to_bytes(), message(3000));

        let writes = writes.lock();
        assert!(writes.last() > Some(&3000), "{writes:?}");
    }

    #[tokio::test]
    async fn no_byte_stays_corked_when_a_stream_falls_silent() {
        for size in [1, 300, CORKED_BYTES_MAX - 20, CORKED_BYTES_MAX, 50_000] {
            for socket_bytes in [100, 1 << 20] {
                let (mut body, _) = call(size, After::Silence, socket_bytes).await;

                let mut received = Vec::new();
                while received.len() < size {
                    let frame = tokio::time::timeout(LONG, body.frame()).await;
                    let frame = frame.unwrap().unwrap().unwrap();
                    received.extend(frame.into_data().unwrap());
                }
                assert_eq!(received, message(size));
            }
        }
    }

    #[tokio::test]
    async fn http_1_is_never_held() {
        let (mut near, far) = tokio::io::duplex(1000);
        let mut far = Corked::new(far);

        let slices = [b"HTTP/1.1 200 OK\r\n\r\n", &b"body"[..]].map(IoSlice::new);
        let written = far.write_vectored(&slices).await.unwrap();
        drop(far);

        let mut received = Vec::new();
        near.read_to_end(&mut received).await.unwrap();
        assert_eq!(received.len(), written);
    }
}
