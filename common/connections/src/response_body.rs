//! A response body that is sent in pieces and ends its request when it is dropped.
//!
//! In one piece, a large response would sit in the connection's send buffer, outside of any limit,
//! for as long as the client does not read.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use crate::gate::{Memory, NoMemory, RequestGuard};
use crate::limits::PIECE_SIZE;
use crate::strangers::Charge;

/// A response body.
pub struct ResponseBody<B: Body> {
    body: B,
    _request: RequestGuard,
    memory: Memory,
    /// For the last large frame of a stranger, who must not take the memory of other responses.
    charge: Option<Charge>,
    /// The first frame, if it is small.
    first: Option<Result<Frame<Bytes>, B::Error>>,
    /// The unsent part of a large frame.
    rest: Bytes,
    is_over: bool,
}

impl<B: Body<Data = Bytes> + Unpin> ResponseBody<B> {
    /// Polls the first frame at once, since it is usually the only one. Otherwise the response of a
    /// client that never reads would never be counted.
    ///
    /// # Errors
    /// When the response is large and the port has no memory left.
    pub fn new(
        mut body: B,
        request: RequestGuard,
        context: &mut Context<'_>,
    ) -> Result<Self, NoMemory> {
        let polled = Pin::new(&mut body).poll_frame(context);
        let memory = request.memory();
        let charge = request.charge();
        let mut counted = Self {
            body,
            _request: request,
            memory,
            charge,
            first: None,
            rest: Bytes::new(),
            is_over: false,
        };

        match polled {
            Poll::Pending => {}
            Poll::Ready(None) => counted.is_over = true,
            Poll::Ready(Some(frame)) => counted.first = counted.take_large(frame)?,
        }
        Ok(counted)
    }

    /// Buffers a large frame to be sent in pieces; returns a small one.
    fn take_large(&mut self, frame: FrameOf<B>) -> Result<Option<FrameOf<B>>, NoMemory> {
        let size = frame
            .as_ref()
            .ok()
            .and_then(Frame::data_ref)
            .map_or(0, Bytes::len);
        if size <= PIECE_SIZE {
            return Ok(Some(frame));
        }

        self.memory.grow(size)?;
        if let Some(charge) = &self.charge {
            charge.resize(|_| size);
        }

        self.rest = frame
            .ok()
            .and_then(|frame| frame.into_data().ok())
            .unwrap_or_default();
        Ok(None)
    }
}

type FrameOf<B> = Result<Frame<Bytes>, <B as Body>::Error>;

// Only the body is ever pinned, and it is `Unpin`.
impl<B: Body + Unpin> Unpin for ResponseBody<B> {}

impl<B: Body<Data = Bytes> + Unpin> Body for ResponseBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<FrameOf<B>>> {
        let this = &mut *self;
        if let Some(first) = this.first.take() {
            return Poll::Ready(Some(first));
        }

        while this.rest.is_empty() {
            if this.is_over {
                return Poll::Ready(None);
            }
            let Some(frame) = ready!(Pin::new(&mut this.body).poll_frame(context)) else {
                this.is_over = true;
                return Poll::Ready(None);
            };

            match this.take_large(frame) {
                Ok(Some(frame)) => return Poll::Ready(Some(frame)),
                Ok(None) => {}
                // The response has begun, so it can only be cut short.
                Err(NoMemory) => this.is_over = true,
            }
        }

        let piece = this.rest.split_to(this.rest.len().min(PIECE_SIZE));
        this.memory.shrink(piece.len());
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_empty() && (self.is_over || self.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let first = self
            .first
            .as_ref()
            .and_then(|frame| frame.as_ref().ok()?.data_ref())
            .map_or(0, Bytes::len);
        let buffered = (first + self.rest.len()) as u64;

        let inner = self.body.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(inner.lower() + buffered);
        if let Some(upper) = inner.upper() {
            hint.set_upper(upper + buffered);
        }
        hint
    }
}
