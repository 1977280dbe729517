//! The one type of request body, so that hyper's client is compiled once, in this crate.

use std::pin::Pin;
use std::task::{Context, Poll};

use http_body::{Body, Frame, SizeHint};
use hyper::body::{Buf as _, Bytes};

use crate::BoxError;

pub(crate) type BoxBody = Pin<Box<dyn Body<Data = Bytes, Error = BoxError> + Send>>;

pub(crate) fn boxed<B>(body: B) -> BoxBody
where
    B: Body<Error: Into<BoxError>> + Send + 'static,
{
    Box::pin(AsBytes(Box::pin(body)))
}

/// `BodyExt::map_frame` would lose the size, and with it `Content-Length`.
struct AsBytes<B>(Pin<Box<B>>);

impl<B: Body<Error: Into<BoxError>>> Body for AsBytes<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = self.0.as_mut().poll_frame(context).map_err(Into::into);
        // It does not copy what is `Bytes` already.
        polled.map_ok(|frame| frame.map_data(|mut data| data.copy_to_bytes(data.remaining())))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
