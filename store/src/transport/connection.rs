//! The calling end of a connection: sends numbered calls and matches the responses, which arrive in
//! any order.
//!
//! A call's number is the count of bytes sent up to its end, so a response also tells how much has
//! been delivered.
//!
//! A call may wait behind others for any length of time, so its age says nothing about the other
//! end. Silence does: a member that gets only a part of a call sends a [`RECEIPT`].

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
use crate::codec;
use crate::io::network::Stream;
use crate::io::task::spawn;
use crate::io::time::{Instant, sleep};
use crate::limits::{PEER_BACKLOG_TIME_MAX, PEER_BYTES_PER_SECOND_MIN, PEER_CALLS_WAITING};
use crate::metrics::PeerTraffic;

/// Tags of responses.
pub(super) const DONE: u8 = 0;
pub(super) const REFUSED: u8 = 1;
/// The number of a response that says how many bytes of unfinished calls have arrived since the
/// last one. No call has it.
pub(super) const RECEIPT: u64 = 0;

#[derive(Default)]
struct Waiting {
    calls: HashMap<u64, oneshot::Sender<Answer>>,
    /// Set once the connection is closed, with the reason.
    closed: Option<String>,
    /// The highest number that has been answered.
    delivered: u64,
    signs_of_life: u64,
    /// The sum of the receipts since [`Connection::take_receipts`].
    confirmed_bytes: u64,
    last_receipt: Option<Instant>,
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
        let frames = FrameReader::new(read, &traffic);
        let (reader, abortion) = AbortHandle::new_pair();
        spawn(async move {
            let receiving = Abortable::new(receive(frames, &from_reader), abortion);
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

    /// Grows whenever bytes arrive.
    pub(super) fn signs_of_life(&self) -> u64 {
        self.waiting.lock().signs_of_life
    }

    /// The bytes of large calls that have got through since the last call of this.
    pub(super) fn take_receipts(&self) -> u64 {
        std::mem::take(&mut self.waiting.lock().confirmed_bytes)
    }

    pub(super) fn last_receipt(&self) -> Option<Instant> {
        self.waiting.lock().last_receipt
    }

    /// Returns once nothing has arrived for `limit`, and for as long as the slowest link needs for
    /// what is undelivered: a full socket or a lost packet delays even the first receipt.
    pub(super) async fn silence(&self, limit: Duration) {
        loop {
            let before = self.signs_of_life();
            let backlog_ms = self.undelivered_bytes() * 1000 / PEER_BYTES_PER_SECOND_MIN;
            sleep(limit + Duration::from_millis(backlog_ms).min(PEER_BACKLOG_TIME_MAX)).await;

            if self.signs_of_life() == before {
                return;
            }
        }
    }

    /// Queues a call at once, and waits for its response until the other end has been silent for
    /// `limit`.
    pub(super) fn call_unless_silent(
        self: &Arc<Self>,
        kind: Kind,
        body: Bytes,
        limit: Duration,
    ) -> Result<impl Future<Output = Result<Bytes, PeerError>> + use<>, PeerError> {
        let call = self.call(kind, body)?;
        let connection = self.clone();

        Ok(async move {
            tokio::select! {
                biased;
                answer = call => answer,
                () = connection.silence(limit) => Err(PeerError::Lost(format!("silent for {limit:?}"))),
            }
        })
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
) -> String {
    loop {
        let frame = match frames.next(|_| waiting.lock().signs_of_life += 1).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return "closed by the peer".to_owned(),
            Err(error) => return error.to_string(),
        };
        if frame.number == RECEIPT {
            let bytes: u64 = codec::decode(&frame.body).unwrap_or_default();
            let mut waiting = waiting.lock();
            waiting.confirmed_bytes = waiting.confirmed_bytes.saturating_add(bytes);
            waiting.last_receipt = Some(Instant::now());
            waiting.signs_of_life += 1;
            continue;
        }

        let answer = match frame.tag {
            DONE => Ok(frame.body),
            _ => Err(String::from_utf8_lossy(&frame.body).into_owned()),
        };

        let mut waiting = waiting.lock();
        waiting.delivered = waiting.delivered.max(frame.number);
        waiting.signs_of_life += 1;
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
