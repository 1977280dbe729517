//! Ends a request's trail before the client has the whole response.
//!
//! The server drops a body only after it has sent the last frame. A client could by then have
//! searched the audit log for its request, and found no `ResponseComplete`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body::{Frame, SizeHint};

/// Drops `held` just before the last frame is passed on, or with the body.
pub(super) fn hold_until_last_frame<T: Send + Unpin + 'static>(body: Body, held: T) -> Body {
    Body::new(UntilLastFrame {
        body,
        held: Some(held),
    })
}

struct UntilLastFrame<T> {
    body: Body,
    held: Option<T>,
}

impl<T: Unpin> HttpBody for UntilLastFrame<T> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));

        if frame.is_none() || self.body.is_end_stream() {
            self.held.take();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn the_trail_has_ended_when_the_last_frame_comes_out() {
        let trail = Arc::new(());
        let mut body = hold_until_last_frame(Body::from("answer"), trail.clone());
        assert_eq!(Arc::strong_count(&trail), 2);

        let frame = body.frame().await.unwrap().unwrap();

        assert_eq!(frame.into_data().unwrap(), "answer");
        assert_eq!(Arc::strong_count(&trail), 1);
    }

    #[tokio::test]
    async fn the_trail_of_a_stream_lasts_until_its_end() {
        let trail = Arc::new(());
        let chunks = futures::stream::iter(["a", "b"].map(Ok::<_, axum::Error>));
        let mut body = hold_until_last_frame(Body::from_stream(chunks), trail.clone());

        body.frame().await.unwrap().unwrap();
        assert_eq!(Arc::strong_count(&trail), 2);

        while body.frame().await.is_some() {}
        assert_eq!(Arc::strong_count(&trail), 1);
    }
}
