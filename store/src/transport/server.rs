//! Accepts connections from members, handles their calls concurrently and sends the responses.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::StreamExt;
use futures::future::BoxFuture;
use kontiki_connections::limits::STRANGER_BYTES_MAX;
use kontiki_connections::strangers::Budget;
use prometheus::IntCounter;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::admission::Admission;
use super::connection::{DONE, RECEIPT, REFUSED};
use super::frame::{Frame, FrameReader, write_frames};
use super::slots::Slot;
use super::{Answer, JOINER, Kind, Lane, Service, handshake, status_pages};
use crate::codec;
use crate::io::network::{Listener, Stream};
use crate::io::task::{FuturesUnordered, spawn};
use crate::io::time::{Instant, sleep, timeout};
use crate::limits::{
    PEER_ACCEPT_PAUSE, PEER_CALLS_RUNNING, PEER_CALLS_WAITING, PEER_HANDSHAKE_TIMEOUT,
    PEER_RECEIPT_INTERVAL, PROPOSALS_MAX,
};
use crate::metrics::PeerTraffic;

/// Accepts connections until `stop`.
pub async fn serve(
    listener: Box<dyn Listener>,
    admission: Arc<Admission>,
    stop: CancellationToken,
) {
    let is_certified = listener.is_certified();
    let strangers = Budget::new(STRANGER_BYTES_MAX);
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };

        match accepted {
            Ok((stream, from)) => {
                let close = stop.child_token();
                let Some(slot) = admission.begin_handshake(&from, close.clone()) else {
                    tracing::debug!(
                        from,
                        "peer connection closed: too many handshakes in progress"
                    );
                    continue;
                };

                let admission = admission.clone();
                let strangers = strangers.clone();
                spawn(async move {
                    tokio::select! {
                        biased;
                        () = close.cancelled() => {}
                        () = receive(stream, &from, &admission, slot, &strangers, is_certified) => {}
                    }
                });
            }
            Err(error) => {
                // Usually out of file descriptors: retrying immediately would spin.
                tracing::warn!(%error, "cannot accept a peer connection");
                sleep(PEER_ACCEPT_PAUSE).await;
            }
        }
    }
}

enum Protocol {
    Http([u8; handshake::OPENING]),
    Peer(handshake::Caller),
}

async fn receive(
    mut stream: Box<dyn Stream>,
    from: &str,
    admission: &Admission,
    handshake_slot: Slot,
    strangers: &Arc<Budget>,
    is_certified: bool,
) {
    let introduction = async {
        let opening = handshake::opening(&mut stream).await?;
        if status_pages::is_http(&opening) {
            Ok(Protocol::Http(opening))
        } else {
            handshake::accept(&mut stream, opening, admission.keys(), admission.versions())
                .await
                .map(Protocol::Peer)
        }
    };

    let caller = match timeout(PEER_HANDSHAKE_TIMEOUT, introduction).await {
        Ok(Ok(Protocol::Peer(caller))) => caller,
        Ok(Ok(Protocol::Http(opening))) => {
            if let Some(endpoint) = admission.endpoint() {
                status_pages::serve(
                    opening,
                    stream,
                    from,
                    endpoint.service.clone(),
                    strangers.account(),
                    is_certified,
                )
                .await;
            }
            return;
        }
        // A port probe, or another member that wanted this one's key.
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return,
        Ok(Err(error)) => return tracing::warn!(from, %error, "peer connection rejected"),
        Err(_) => return tracing::warn!(from, "peer connection rejected: handshake timed out"),
    };

    let admitted = admission.admit(&caller, is_certified).await;
    // A refused caller gets the verdict too: it tells a removed member of its removal.
    let answered = handshake::answer(
        &mut stream,
        admitted.as_ref().map(drop).map_err(|refusal| *refusal),
    )
    .await;

    let member = caller.identity.member;
    let lane = caller.lane;
    let service = match admitted {
        Ok(endpoint) => endpoint.service.clone(),
        // Expected while a cluster starts, so it is not logged.
        Err(handshake::Refusal::Starting) => return,
        Err(refusal) => {
            let cluster = caller.identity.cluster;
            return tracing::warn!(from, %member, %cluster, to = %caller.to, ?refusal, "peer connection rejected");
        }
    };
    if answered.is_err() {
        return;
    }

    // The limit is only for connections that are not admitted yet.
    drop(handshake_slot);
    tracing::debug!(%member, ?lane, from, "member connected");
    let is_joiner = caller.is_joiner();
    if !is_joiner {
        service.connected(member);
    }

    let traffic = service.traffic(member);
    match run_calls(stream, member, lane, &*service, &traffic).await {
        Ok(()) => tracing::debug!(%member, ?lane, "member disconnected"),
        Err(error) => {
            traffic.received_failures.inc();
            tracing::debug!(%member, ?lane, %error, "member connection failed");
        }
    }

    if !is_joiner {
        service.disconnected(member);
    }
}

/// Sends the response to a call after its handler has returned.
pub struct Deferred {
    number: u64,
    out: mpsc::Sender<Frame>,
    sent: IntCounter,
}

impl Deferred {
    pub fn answer(self, answer: Answer) {
        // Fails only if the caller has disconnected or stopped reading.
        let _ = send(&self.out, &self.sent, frame(self.number, answer));
    }
}

fn frame(number: u64, answer: Answer) -> Frame {
    match answer {
        Ok(body) => Frame {
            tag: DONE,
            number,
            body,
        },
        Err(reason) => Frame {
            tag: REFUSED,
            number,
            body: reason.into_bytes().into(),
        },
    }
}

fn send(out: &mpsc::Sender<Frame>, sent: &IntCounter, answer: Frame) -> io::Result<()> {
    sent.inc_by(answer.wire_bytes());
    // The queue has room for all concurrent calls, so it is full only if the caller has stopped
    // reading.
    out.try_send(answer)
        .map_err(|_| io::Error::other("the member does not read its responses"))
}

/// A call in progress.
struct Running {
    number: u64,
    call: BoxFuture<'static, Option<Answer>>,
}

impl Future for Running {
    type Output = Option<Frame>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Frame>> {
        let answer = ready!(self.call.as_mut().poll(context));
        Poll::Ready(answer.map(|answer| frame(self.number, answer)))
    }
}

async fn run_calls(
    stream: Box<dyn Stream>,
    member: crate::ids::MemberId,
    lane: Lane,
    service: &dyn Service,
    traffic: &PeerTraffic,
) -> io::Result<()> {
    let (read, write) = tokio::io::split(stream);
    let mut frames = FrameReader::new(read, traffic);
    // All of a follower's proposals may be refused at once.
    let (out, queue) = mpsc::channel(PEER_CALLS_WAITING + PROPOSALS_MAX);
    let writer = write_frames(write, queue);
    tokio::pin!(writer);
    let mut running: FuturesUnordered<Running> = FuturesUnordered::default();
    let sent = &traffic.sent_bytes;

    let mut receipt_due = Instant::now();
    let mut unconfirmed_bytes = 0;
    let mut note_part = |bytes| {
        if lane == Lane::Append {
            service.receives_entries(member);
        }

        unconfirmed_bytes += bytes;
        if Instant::now() >= receipt_due && !planted!(ReceiptsNotSent) {
            receipt_due = Instant::now() + PEER_RECEIPT_INTERVAL;
            let body = codec::encode::<u64>(&std::mem::take(&mut unconfirmed_bytes));
            // A caller that does not read has no use for it.
            let _ = send(&out, sent, frame(RECEIPT, Ok(body.into())));
        }
    };

    loop {
        tokio::select! {
            biased;
            written = &mut writer => return written,
            Some(answer) = running.next(), if !running.is_empty() => {
                if let Some(answer) = answer {
                    send(&out, sent, answer)?;
                }
            }
            frame = frames.next(&mut note_part), if running.len() < PEER_CALLS_RUNNING => {
                let Some(frame) = frame? else { return Ok(()) };
                let Frame { tag, number, body } = frame;
                let kind = Kind::from_number(tag)
                    .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("unknown kind of call {tag}")))?;
                // The reason is sent when the member reconnects.
                if service.is_removed(member) {
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the member was removed"));
                }
                if member == JOINER.member && kind != Kind::MemberList {
                    let reason = "a joiner may only fetch the member list";
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
                }
                let deferred = Deferred { number, out: out.clone(), sent: sent.clone() };
                let mut call = Running { number, call: service.call(member, kind, body, deferred) };
                // Polled before the next frame is read, so that appends reach Raft in order.
                match futures::poll!(&mut call) {
                    Poll::Ready(Some(answer)) => send(&out, sent, answer)?,
                    Poll::Ready(None) => {}
                    Poll::Pending => running.push(call),
                }
            }
        }
    }
}
