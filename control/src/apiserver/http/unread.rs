//! Ends a streamed list or a watch that its client does not read.
//!
//! The port's own timeout sees only large messages, and only a connection on which none of them
//! makes progress. This one sees chunks of any size, and each stream of an HTTP/2 connection.

#![allow(clippy::disallowed_methods)]

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::HttpBody;
use bytes::Bytes;
use futures::task::AtomicWaker;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::expiring::Expiring;
use crate::limits;

/// What a client gets if it reads on too late.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    /// A watch is resumed after its last complete event.
    Eof,
    /// A part of a list must not look complete.
    Reset,
}

#[derive(Debug, thiserror::Error)]
#[error("the client has not read the response in time")]
struct Unread;

/// A response body that may have a time limit for each of its frames.
pub(super) enum Timed<B> {
    Unlimited(B),
    Limited {
        body: Expiring<B>,
        progress: Arc<Progress>,
        ending: Ending,
    },
}

/// Whether the connection takes a body's frames.
pub(super) struct Progress {
    /// When the last frame was handed over. `None` while the connection waits for the next.
    unread_since: Mutex<Option<Instant>>,
    connection: AtomicWaker,
}

impl<B: Send + 'static> Timed<B> {
    /// Drops `body` once it is unread for `timeout`. `close` is for an HTTP/1 connection, and is
    /// cancelled then.
    pub(super) fn limited(
        body: B,
        timeout: Duration,
        ending: Ending,
        close: Option<CancellationToken>,
    ) -> Self {
        let progress = Arc::new(Progress {
            unread_since: Mutex::new(Some(Instant::now())),
            connection: AtomicWaker::new(),
        });

        let watched = progress.clone();
        let expiry = async move {
            match close {
                Some(close) => {
                    watched
                        .stalled(timeout, limits::UNREAD_CHECK_INTERVAL)
                        .await;
                    close.cancel();
                }
                None => watched.stalled(timeout, timeout).await,
            }
        };

        Self::Limited {
            body: Expiring::new(body, expiry),
            progress,
            ending,
        }
    }
}

impl Progress {
    /// Completes when a frame has been unread for `timeout`. Checks at least every `interval`.
    async fn stalled(&self, timeout: Duration, interval: Duration) {
        loop {
            let unread = self.unread_since.lock().map(|since| since.elapsed());
            let left = timeout.saturating_sub(unread.unwrap_or_default());
            if left.is_zero() {
                return;
            }

            // Over HTTP/1, hyper refills a partly written buffer only at its next wake-up. If that
            // came much later, it would look as if the client had read just then.
            if unread.is_some() {
                self.connection.wake();
            }
            tokio::time::sleep(left.min(interval)).await;
        }
    }
}

impl<B> HttpBody for Timed<B>
where
    B: HttpBody<Data = Bytes, Error = axum::Error> + Unpin + Send + 'static,
{
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match self.get_mut() {
            Self::Unlimited(body) => Pin::new(body).poll_frame(context),
            Self::Limited {
                body,
                progress,
                ending,
            } => {
                body.wake_on_expiry(context);
                let Some(polled) = body.with(|body| Pin::new(body).poll_frame(context)) else {
                    return Poll::Ready(match ending {
                        Ending::Eof => None,
                        Ending::Reset => Some(Err(axum::Error::new(Unread))),
                    });
                };

                progress.connection.register(context.waker());
                *progress.unread_since.lock() = polled.is_ready().then(Instant::now);
                polled
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Unlimited(body) => body.is_end_stream(),
            Self::Limited { .. } => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Unlimited(body) => body.size_hint(),
            Self::Limited { .. } => SizeHint::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::body::Body;
    use futures::channel::mpsc::{UnboundedSender, unbounded};
    use http_body_util::BodyExt as _;
    use kontiki_eventually::wait_until;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(10);

    type Chunks = UnboundedSender<Result<&'static str, Infallible>>;

    /// A body whose client has read one chunk.
    async fn stream(ending: Ending, close: &CancellationToken) -> (Chunks, Timed<Body>) {
        let (chunks, body) = unbounded();
        let body = Body::from_stream(body);
        let mut body = Timed::limited(body, TIMEOUT, ending, Some(close.clone()));

        chunks.unbounded_send(Ok("small")).unwrap();
        body.frame().await.unwrap().unwrap();
        (chunks, body)
    }

    #[tokio::test]
    async fn a_body_that_is_not_polled_is_dropped_and_only_a_watch_ends_cleanly() {
        for (ending, expected) in [
            (Ending::Eof, None),
            (Ending::Reset, Some(Unread.to_string())),
        ] {
            let close = CancellationToken::new();
            let (chunks, mut body) = stream(ending, &close).await;

            wait_until("the body is dropped", || chunks.is_closed()).await;
            assert!(close.is_cancelled());
            let last = body.frame().await;
            assert_eq!(last.map(|last| last.unwrap_err().to_string()), expected);
        }
    }

    #[tokio::test]
    async fn a_watch_without_events_goes_on() {
        let close = CancellationToken::new();
        let (chunks, mut body) = stream(Ending::Eof, &close).await;

        let waited = tokio::time::timeout(5 * TIMEOUT, body.frame()).await;
        assert!(waited.is_err());
        assert!(!chunks.is_closed() && !close.is_cancelled());
    }
}
