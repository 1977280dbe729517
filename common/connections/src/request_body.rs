//! A request body that counts its incomplete message against the port's memory.
//!
//! A service has to buffer a message until its last byte arrives. One connection can carry any
//! number of requests, so a client that never finishes them would fill the memory. Small messages
//! are not counted.
//!
//! Only the service can free that buffer. So an eviction wakes it, and the body then fails.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use crate::BoxError;
use crate::gate::RequestGuard;
use crate::gate::buffers::{Memory, NoMemory, Purpose, Reclaim, Remains};
use crate::limits::{DECLARED_SIZE_MAX, PIECE_SIZE, PROGRESS_SIZE};
use crate::strangers::Charge;

/// A request body.
pub struct RequestBody<B> {
    body: B,
    message: Message,
    memory: Memory,
    /// The charge for the rest of a stranger's message, which tonic reserves as soon as it knows
    /// the length.
    reserved: Option<Charge>,
    /// `None` unless the message is large.
    eviction: Option<Arc<Eviction>>,
    error: fn(NoMemory) -> BoxError,
}

impl<B> RequestBody<B> {
    /// `is_grpc`: the body is a sequence of length-prefixed messages instead of a single one.
    pub fn new(body: B, request: &RequestGuard, is_grpc: bool) -> Self {
        let message = if is_grpc {
            Message::Grpc {
                header: Header::default(),
                left: 0,
                size: 0,
            }
        } else {
            Message::Whole(0)
        };

        Self {
            body,
            message,
            memory: request.memory(),
            reserved: request.charge(),
            eviction: None,
            error: BoxError::from,
        }
    }

    /// Sets the error with which the body fails when its message is refused or evicted.
    #[must_use]
    pub fn failing_with(mut self, error: fn(NoMemory) -> BoxError) -> Self {
        self.error = error;
        self
    }

    fn count(&mut self, data: &Bytes) -> Result<(), NoMemory> {
        self.message.take(data.clone());
        if let (Some(reserved), Message::Grpc { left, .. }) = (&self.reserved, &self.message) {
            reserved.resize(|_| DECLARED_SIZE_MAX.min(*left));
        }

        let buffered = self.message.size();
        let counted = self.memory.size();
        // It has shrunk if a message has ended. The next one is counted with its next frame.
        if buffered <= PIECE_SIZE || buffered < counted {
            self.memory.release();
            self.eviction = None;
            return Ok(());
        }

        let reclaim = || self.eviction.insert(Arc::default()).clone().reclaim();
        self.memory
            .grow(buffered - counted, Purpose::Other, reclaim)?;

        // A byte now and then must not pass for progress.
        if buffered / PROGRESS_SIZE > counted / PROGRESS_SIZE {
            self.memory.progress();
        }
        Ok(())
    }
}

/// Tells the service that reads a large message that it must drop it.
#[derive(Default)]
struct Eviction(Mutex<Reader>);

#[derive(Default)]
struct Reader {
    is_evicted: bool,
    waker: Option<Waker>,
}

impl Eviction {
    fn reclaim(self: Arc<Self>) -> Reclaim {
        Box::new(move || {
            let mut reader = self.0.lock();
            reader.is_evicted = true;
            if let Some(waker) = reader.waker.take() {
                waker.wake();
            }
            Remains::Everything
        })
    }

    /// Fails after an eviction, and otherwise has the task woken by one.
    fn check(&self, context: &Context<'_>) -> Result<(), NoMemory> {
        let mut reader = self.0.lock();
        if reader.is_evicted {
            return Err(NoMemory);
        }

        reader.waker = Some(context.waker().clone());
        Ok(())
    }
}

/// The message being received.
#[derive(Debug)]
enum Message {
    Whole(usize),
    Grpc {
        header: Header,
        left: usize,
        size: usize,
    },
}

/// The received part of a message's prefix: a flag and four bytes of length.
#[derive(Debug, Default)]
struct Header {
    bytes: [u8; 5],
    seen: usize,
}

impl Message {
    /// Received bytes of the incomplete message.
    fn size(&self) -> usize {
        match self {
            Self::Whole(size) | Self::Grpc { size, .. } => *size,
        }
    }

    fn take(&mut self, mut data: Bytes) {
        let (header, left, size) = match self {
            Self::Whole(size) => {
                *size += data.len();
                return;
            }
            Self::Grpc { header, left, size } => (header, left, size),
        };

        while data.has_remaining() {
            if *left == 0 {
                // The prefix may be split between frames.
                header.bytes[header.seen] = data.get_u8();
                header.seen += 1;
                if header.seen == header.bytes.len() {
                    let [_, length @ ..] = header.bytes;
                    *left = u32::from_be_bytes(length) as usize;
                    *header = Header::default();
                }
                continue;
            }

            let part = data.len().min(*left);
            data.advance(part);
            *left -= part;
            *size = if *left == 0 { 0 } else { *size + part };
        }
    }
}

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if let Some(eviction) = &self.eviction {
            eviction.check(context).map_err(self.error)?;
        }

        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            return Poll::Ready(None);
        };

        let frame = frame.map_err(Into::into)?;
        if let Some(data) = frame.data_ref() {
            self.count(data).map_err(self.error)?;
        }
        Poll::Ready(Some(Ok(frame)))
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
    use super::*;

    /// Feeds pieces of a gRPC body; returns the buffered size after each.
    fn buffered(pieces: &[&[u8]]) -> Vec<usize> {
        let mut message = Message::Grpc {
            header: Header::default(),
            left: 0,
            size: 0,
        };
        let mut after = |piece: &&[u8]| {
            message.take(Bytes::copy_from_slice(piece));
            message.size()
        };
        pieces.iter().map(&mut after).collect()
    }

    #[test]
    fn a_message_is_counted_until_it_is_complete() {
        assert_eq!(buffered(&[b"\0\0\0\0\x03abc"]), [0]);
        assert_eq!(buffered(&[b"\0\0\0", b"\0\x03", b"ab", b"c"]), [0, 0, 2, 0]);
        assert_eq!(
            buffered(&[
                b"\0\0\0\0\x03abc\0\0\0\0\x03a",
                b"bc\0\0\0\0\0\0\0\0\0\x02x"
            ]),
            [1, 1]
        );
    }
}
