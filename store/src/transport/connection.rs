//! The calling end of a connection: sends numbered calls and matches the responses, which arrive in
//! any order.
//!
//! A call's number is the count of bytes sent up to its end, so a response also tells how much has
//! been delivered.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable};
use parking_lot::Mutex;
use prometheus::IntCounter;
use tokio::sync::{mpsc, oneshot};

use super::frame::{Frame, FrameReader, write_frames};
use super::{Answer, Kind, PeerError};
use crate::cluster::versions::Versions;
use crate::io::network::Stream;
use crate::io::task::spawn;
use crate::limits::{PEER_BYTES_PER_SECOND_MIN, PEER_CALLS_WAITING};
use crate::metrics::PeerTraffic;

/// Tags of responses.
pub(super) const DONE: u8 = 0;
pub(super) const REFUSED: u8 = 1;

#[derive(Default)]
struct Waiting {
    calls: HashMap<u64, oneshot::Sender<Answer>>,
    /// Set once the connection is closed, with the reason.
    closed: Option<String>,
    /// The highest number that has been answered.
    delivered: u64,
    responses: u64,
}

/// A connection, closed on drop.
pub(super) struct Connection {
    out: mpsc::Sender<Frame>,
    waiting: Arc<Mutex<Waiting>>,
    queued_bytes: AtomicU64,
    reader: AbortHandle,
    sent: IntCounter,
    /// What the other end announced when the connection was opened.
    pub(super) versions: Versions,
}

impl Connection {
    /// Starts the tasks that read and write `stream`.
    pub(super) fn start(stream: Box<dyn Stream>, versions: Versions, traffic: PeerTraffic) -> Self {
        let (out, queue) = mpsc::channel(PEER_CALLS_WAITING);
        let waiting = Arc::new(Mutex::new(Waiting::default()));
        let (read, write) = tokio::io::split(stream);

        let from_writer = waiting.clone();
        let writer = spawn(async move {
            if let Err(error) = write_frames(write, queue).await {
                close(&from_writer, &error.to_string());
            }
        });

        let from_reader = waiting.clone();
        let received = traffic.received_bytes.clone();
        let (reader, abortion) = AbortHandle::new_pair();
        spawn(async move {
            let receiving = Abortable::new(
                receive(FrameReader::new(read), &from_reader, &received),
                abortion,
            );
            close(
                &from_reader,
                &receiving
                    .await
                    .unwrap_or_else(|_| "it went silent".to_owned()),
            );
            writer.abort();
        });

        Self {
            out,
            waiting,
            queued_bytes: AtomicU64::new(0),
            reader,
            sent: traffic.sent_bytes,
            versions,
        }
    }

    /// Fails all calls and closes the socket, without waiting for the other end.
    pub(super) fn abandon(&self) {
        self.reader.abort();
    }

    /// The number of responses so far.
    pub(super) fn responses(&self) -> u64 {
        self.waiting.lock().responses
    }

    /// How long the slowest link would take for the bytes that are not known to be delivered.
    pub(super) fn backlog(&self) -> Duration {
        Duration::from_millis(self.undelivered_bytes() * 1000 / PEER_BYTES_PER_SECOND_MIN)
    }

    pub(super) fn undelivered_bytes(&self) -> u64 {
        let delivered = self.waiting.lock().delivered;
        self.queued_bytes
            .load(Ordering::Relaxed)
            .saturating_sub(delivered)
    }

    pub(super) fn is_queue_half_empty(&self) -> bool {
        self.out.capacity() > PEER_CALLS_WAITING / 2
    }

    pub(super) fn is_open(&self) -> bool {
        self.waiting.lock().closed.is_none()
    }

    /// Queues a call without waiting; calls are sent in this order.
    pub(super) fn call(&self, kind: Kind, body: Bytes) -> Result<Call, PeerError> {
        let mut frame = Frame {
            tag: kind.number(),
            number: 0,
            body,
        };
        let number = self
            .queued_bytes
            .fetch_add(frame.wire_bytes(), Ordering::Relaxed)
            + frame.wire_bytes();
        frame.number = number;

        // Registered before the frame is queued, so that the response finds its caller.
        let (sender, answer) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            if let Some(reason) = &waiting.closed {
                return Err(PeerError::NotSent(reason.clone()));
            }
            waiting.calls.insert(number, sender);
        }

        let call = Call {
            number,
            answer,
            waiting: self.waiting.clone(),
        };
        self.sent.inc_by(frame.wire_bytes());
        // On failure, dropping `call` removes it from `waiting`.
        self.out.try_send(frame).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                PeerError::NotSent("too many calls in flight".to_owned())
            }
            mpsc::error::TrySendError::Closed(_) => {
                PeerError::NotSent("the connection is closed".to_owned())
            }
        })?;
        Ok(call)
    }
}

/// A connection that is abandoned on drop. Otherwise its tasks would wait for the other end.
pub(super) struct Disposable(pub(super) Connection);

impl Drop for Disposable {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

async fn receive(
    mut frames: FrameReader<impl tokio::io::AsyncRead + Unpin>,
    waiting: &Mutex<Waiting>,
    received: &IntCounter,
) -> String {
    loop {
        let frame = match frames.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return "closed by the peer".to_owned(),
            Err(error) => return error.to_string(),
        };
        received.inc_by(frame.wire_bytes());
        let answer = match frame.tag {
            DONE => Ok(frame.body),
            _ => Err(String::from_utf8_lossy(&frame.body).into_owned()),
        };

        let mut waiting = waiting.lock();
        waiting.delivered = waiting.delivered.max(frame.number);
        waiting.responses += 1;
        // The caller may have timed out.
        if let Some(call) = waiting.calls.remove(&frame.number) {
            let _ = call.send(answer);
        }
    }
}

fn close(waiting: &Mutex<Waiting>, reason: &str) {
    let mut waiting = waiting.lock();
    waiting.closed.get_or_insert_with(|| reason.to_owned());
    waiting.calls.clear();
}

/// A call in flight. Dropping it discards the response, but does not cancel the call.
pub(crate) struct Call {
    number: u64,
    answer: oneshot::Receiver<Answer>,
    waiting: Arc<Mutex<Waiting>>,
}

impl Future for Call {
    type Output = Result<Bytes, PeerError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answer).poll(context));
        Poll::Ready(match answer {
            Ok(Ok(body)) => Ok(body),
            Ok(Err(reason)) => Err(PeerError::Refused(reason)),
            Err(_) => {
                let reason = self.waiting.lock().closed.clone();
                Err(PeerError::Lost(
                    reason.unwrap_or_else(|| "closed".to_owned()),
                ))
            }
        })
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.waiting.lock().calls.remove(&self.number);
    }
}
