//! A response body that is sent in pieces and ends its request when it is dropped.
//!
//! In one piece, a large response would sit in the connection's send buffer, outside of any limit,
//! for as long as the client does not read. Here, it counts against the port's memory, and others
//! can take that back. The stream then has its [`Ending`] as soon as the client reads on.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderValue};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use crate::gate::RequestGuard;
use crate::gate::buffers::{Memory, NoMemory, Purpose, Reclaim, Remains};
use crate::limits::{PIECE_SIZE, PROGRESS_SIZE};
use crate::strangers::Charge;
use crate::whole_chunks::WholeChunks;

const GRPC_UNAVAILABLE: &str = "14";

/// How a response ends when it has begun and then loses its memory, perhaps within a message.
pub enum Ending<E> {
    /// The response ends with the status `Unavailable`, on which etcd's clients resume a watch.
    /// Within a message, grpc-go reports `Internal` instead, on which they resume too.
    Grpc,
    /// As if it were complete, which only suits a stream that never is. After that, client-go
    /// resumes a watch and discards a partial event. After a reset, it would list everything again.
    Eof,
    /// The response ends with an error, on which hyper resets the stream. No client takes a part
    /// for the whole.
    Error(fn(NoMemory) -> E),
}

/// A response body.
pub struct ResponseBody<B: Body> {
    /// The first frame, if it is small.
    first: Option<FrameOf<B>>,
    state: State<B>,
    _request: RequestGuard,
    memory: Memory,
    /// For the last large frame of a stranger, who must not take the memory of other responses.
    charge: Option<Charge>,
    ending: Ending<B::Error>,
    /// Only a body that is `Send` can be dropped by another task.
    reclaim: Option<MakeReclaim<B>>,
    pace: Pace,
    /// Takes the pieces in place of hyper.
    chunks: Option<WholeChunks>,
}

type FrameOf<B> = Result<Frame<Bytes>, <B as Body>::Error>;
type MakeReclaim<B> = fn(Arc<LargeFrame<B>>) -> Reclaim;

enum State<B> {
    Open(B),
    Sending(Arc<LargeFrame<B>>),
    /// Only the [`Ending`] is left.
    Cut,
    Over,
}

struct LargeFrame<B> {
    size: usize,
    /// `None` after an eviction.
    unsent: Mutex<Option<Unsent<B>>>,
    /// Each piece that the connection holds has a clone.
    pieces: Arc<()>,
}

struct Unsent<B> {
    rest: Bytes,
    /// An eviction must drop the body too: tonic's keeps the allocation of its last frame.
    body: B,
}

/// Whether the body may be polled.
enum Pace {
    /// Always, because it is not a watch.
    Free,
    /// While the port has room for watches.
    Watching,
    Waiting(Pin<Box<dyn Future<Output = ()> + Send + Sync>>),
    /// Until its next frame, which another task builds whether or not it is polled.
    Announced,
}

impl<B: Body<Data = Bytes> + Unpin + Send + 'static> ResponseBody<B> {
    /// Any response but a watch.
    ///
    /// # Errors
    /// When the response is large, and the port has no memory that others must give up.
    pub fn answer(
        body: B,
        request: RequestGuard,
        ending: Ending<B::Error>,
        context: &mut Context<'_>,
    ) -> Result<Self, NoMemory> {
        let mut answer = Self::unpolled(body, request, ending);
        answer.reclaim = Some(LargeFrame::reclaim);
        answer.poll_first(context)?;
        Ok(answer)
    }

    /// A stream that makes each frame only when it is polled, and so can wait for room at no cost.
    /// If it has another task build a frame, it must first yield an empty one, which is not sent.
    /// Otherwise that frame would wait outside of any limit.
    pub fn watch(body: B, request: RequestGuard, ending: Ending<B::Error>) -> Self {
        let mut watch = Self::unpolled(body, request, ending);
        watch.reclaim = Some(LargeFrame::reclaim);
        watch.pace = Pace::Watching;
        watch
    }
}

impl<B: Body<Data = Bytes> + Unpin> ResponseBody<B> {
    /// Like [`Self::answer`] with [`Ending::Eof`], for a body that is not `Send`. Its eviction
    /// closes the whole connection.
    ///
    /// # Errors
    /// When the response is large, and the port has no memory that others must give up.
    pub fn new(
        body: B,
        request: RequestGuard,
        context: &mut Context<'_>,
    ) -> Result<Self, NoMemory> {
        let mut answer = Self::unpolled(body, request, Ending::Eof);
        answer.poll_first(context)?;
        Ok(answer)
    }

    /// Sends each frame as one chunk, if the response with these `headers` is chunked. The request
    /// must have come over HTTP/1.1, on the connection of `chunks`.
    ///
    /// # Panics
    /// Unless the ending is [`Ending::Error`]. Any other would be written into an unfinished chunk.
    #[must_use]
    pub fn in_whole_chunks(mut self, chunks: WholeChunks, headers: &HeaderMap) -> Self {
        assert!(
            matches!(self.ending, Ending::Error(_)),
            "only an error can end a response within a chunk"
        );

        let has_length = headers.contains_key(CONTENT_LENGTH) || self.size_hint().exact().is_some();
        self.chunks = (!has_length).then_some(chunks);
        self
    }

    fn unpolled(body: B, request: RequestGuard, ending: Ending<B::Error>) -> Self {
        Self {
            first: None,
            state: State::Open(body),
            memory: request.memory(),
            charge: request.charge(),
            _request: request,
            ending,
            reclaim: None,
            pace: Pace::Free,
            chunks: None,
        }
    }

    /// Polls the first frame at once, since it is usually the only one. Otherwise the response of a
    /// client that never reads would never be counted.
    fn poll_first(&mut self, context: &mut Context<'_>) -> Result<(), NoMemory> {
        if let Poll::Ready(frame) = self.poll_body(context) {
            self.first = frame;
        }

        match self.state {
            State::Cut => Err(NoMemory),
            State::Open(_) | State::Sending(_) | State::Over => Ok(()),
        }
    }

    /// Returns the body's next frame if it can be sent as it is. Anything else changes the state.
    fn poll_body(&mut self, context: &mut Context<'_>) -> Poll<Option<FrameOf<B>>> {
        let State::Open(body) = &mut self.state else {
            return Poll::Ready(None);
        };
        let Some(frame) = ready!(Pin::new(body).poll_frame(context)) else {
            self.state = State::Over;
            return Poll::Ready(None);
        };

        let size = data_size(&frame);
        if !matches!(self.pace, Pace::Free) {
            if size == Some(0) {
                self.pace = Pace::Announced;
                return Poll::Ready(None);
            }
            self.pace = Pace::Watching;
        }
        if size.is_none_or(|size| size <= PIECE_SIZE) {
            return Poll::Ready(Some(frame));
        }

        let data = frame.ok().and_then(|frame| frame.into_data().ok());
        self.hold(data.expect("a frame with a size has data"));
        Poll::Ready(None)
    }

    /// Buffers a large frame to be sent in pieces, or cuts the response.
    #[cold]
    fn hold(&mut self, rest: Bytes) {
        let State::Open(body) = std::mem::replace(&mut self.state, State::Cut) else {
            unreachable!("only an open body yields frames");
        };

        let size = rest.len();
        let frame = Arc::new(LargeFrame {
            size,
            unsent: Mutex::new(Some(Unsent { rest, body })),
            pieces: Arc::default(),
        });
        let reclaim = match self.reclaim {
            Some(reclaim) => reclaim(frame.clone()),
            None => self.memory.disconnect(),
        };
        let purpose = match self.pace {
            Pace::Free => Purpose::Other,
            Pace::Watching | Pace::Waiting(_) | Pace::Announced => Purpose::Watch,
        };

        if self.memory.grow(size, purpose, || reclaim).is_ok() {
            if let Some(charge) = &self.charge {
                charge.resize(|_| size);
            }
            self.state = State::Sending(frame);
        }
    }

    /// `None` if the frame has been evicted.
    fn next_piece(&mut self, frame: &LargeFrame<B>) -> Option<Bytes> {
        let mut slot = frame.unsent.lock();
        let Some(unsent) = &mut *slot else {
            self.state = State::Cut;
            return None;
        };

        // A slice would keep the whole frame allocated, also after an eviction.
        let size = unsent.rest.len().min(PROGRESS_SIZE);
        let piece = Bytes::from_owner(Piece {
            bytes: unsent.rest[..size].to_vec(),
            _counted: frame.pieces.clone(),
        });
        unsent.rest.advance(size);
        let sent = slot.take_if(|unsent| unsent.rest.is_empty());
        drop(slot);

        match sent {
            Some(Unsent { body, .. }) => {
                self.state = State::Open(body);
                self.memory.release();
            }
            None => self.memory.progress(),
        }
        Some(piece)
    }

    fn poll_pace(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if matches!(self.pace, Pace::Watching)
            && let Some(room) = self.memory.wait_for_watch()
        {
            self.pace = Pace::Waiting(Box::pin(room));
        }

        if let Pace::Waiting(room) = &mut self.pace {
            ready!(room.as_mut().poll(context));
            self.pace = Pace::Watching;
        }
        Poll::Ready(())
    }
}

impl<B: Send + 'static> LargeFrame<B> {
    fn reclaim(self: Arc<Self>) -> Reclaim {
        Box::new(move || {
            let unsent = self.unsent.lock().take();
            drop(unsent);

            let pieces = Arc::strong_count(&self.pieces) - 1;
            Remains::Bytes(pieces * PROGRESS_SIZE)
        })
    }
}

struct Piece {
    bytes: Vec<u8>,
    _counted: Arc<()>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<E> Ending<E> {
    fn last_frame(&self) -> Option<Result<Frame<Bytes>, E>> {
        match self {
            Self::Grpc => {
                let message = HeaderValue::try_from(NoMemory.to_string()).expect("it is ASCII");
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", HeaderValue::from_static(GRPC_UNAVAILABLE));
                trailers.insert("grpc-message", message);
                Some(Ok(Frame::trailers(trailers)))
            }
            Self::Eof => None,
            Self::Error(error) => Some(Err(error(NoMemory))),
        }
    }
}

/// `None` for trailers and errors.
fn data_size<E>(frame: &Result<Frame<Bytes>, E>) -> Option<usize> {
    frame.as_ref().ok()?.data_ref().map(Bytes::len)
}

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

        loop {
            if let Some(chunks) = &this.chunks {
                ready!(chunks.poll_written(context));
            }

            match &this.state {
                State::Open(_) => {
                    ready!(this.poll_pace(context));
                    if let Some(frame) = ready!(this.poll_body(context)) {
                        return Poll::Ready(Some(frame));
                    }
                }
                State::Sending(frame) => {
                    let frame = frame.clone();
                    let Some(piece) = this.next_piece(&frame) else {
                        continue;
                    };
                    match &this.chunks {
                        Some(chunks) => chunks.push(piece, frame.size, context),
                        None => return Poll::Ready(Some(Ok(Frame::data(piece)))),
                    }
                }
                State::Cut => {
                    this.state = State::Over;
                    return Poll::Ready(this.ending.last_frame());
                }
                State::Over => return Poll::Ready(None),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none()
            && match &self.state {
                State::Open(body) => body.is_end_stream(),
                State::Sending(_) | State::Cut => false,
                State::Over => true,
            }
    }

    fn size_hint(&self) -> SizeHint {
        let first = self.first.as_ref().and_then(data_size).unwrap_or(0);
        let (buffered, inner) = match &self.state {
            State::Open(body) => (first, body.size_hint()),
            State::Sending(frame) => match &*frame.unsent.lock() {
                Some(Unsent { rest, body }) => (rest.len(), body.size_hint()),
                None => return SizeHint::new(),
            },
            State::Cut => return SizeHint::new(),
            State::Over => (first, SizeHint::with_exact(0)),
        };

        let mut hint = SizeHint::new();
        hint.set_lower(inner.lower() + buffered as u64);
        if let Some(upper) = inner.upper() {
            hint.set_upper(upper + buffered as u64);
        }
        hint
    }
}
