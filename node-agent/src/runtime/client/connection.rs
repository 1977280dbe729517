//! The agent's end of the connection to a shim: matches replies to requests by number and forwards
//! exits.

#![allow(clippy::disallowed_methods)]

use std::collections::{HashMap, VecDeque};
use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot, watch};

use crate::runtime::client::RuntimeEvent;
use crate::runtime::limits::{FRAME_DESCRIPTORS_MAX, SHIM_REPLY_TIMEOUT};
use crate::runtime::plan::Exit;
use crate::runtime::protocol::{Answer, Call, Message, Request, decode, encode};

/// A path to the socket in a pod's state directory, valid while the returned descriptor is open. It
/// leads through the descriptor because `sun_path` holds only 107 bytes.
pub(super) fn socket_path(state_dir: &Path) -> std::io::Result<(OwnedFd, String)> {
    let directory = rustix::fs::open(
        state_dir,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    let path = format!("/proc/self/fd/{}/shim.sock", directory.as_raw_fd());
    Ok((directory, path))
}

#[derive(Debug)]
pub(super) struct Connection {
    /// Each request is in one piece here, so that a caller can give up at any time. There is at
    /// most one per caller.
    requests: mpsc::UnboundedSender<Vec<u8>>,
    replies: Arc<Mutex<Replies>>,
    closed: watch::Receiver<bool>,
}

#[derive(Debug, Default)]
struct Replies {
    waiting: HashMap<u64, oneshot::Sender<Reply>>,
    /// Commands and attachments by the number of their request.
    sessions: HashMap<u64, watch::Sender<Option<Exit>>>,
    next_number: u64,
    closed: bool,
}

/// An answer with the descriptors that came with it.
#[derive(Debug)]
struct Reply {
    answer: Answer,
    descriptors: Vec<OwnedFd>,
}

/// A command or an attachment that has started.
#[derive(Debug)]
pub(super) struct Started {
    /// The descriptors are in the order of [`Answer::Session`].
    pub(super) descriptors: Vec<OwnedFd>,
    pub(super) exit: watch::Receiver<Option<Exit>>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("connection closed")]
    Closed,
    #[error("no reply within {} s", SHIM_REPLY_TIMEOUT.as_secs())]
    Timeout,
}

impl Connection {
    pub(super) async fn open(
        state_dir: &Path,
        events: mpsc::Sender<RuntimeEvent>,
    ) -> std::io::Result<Self> {
        let (_directory, path) = socket_path(state_dir)?;
        let (reader, writer) = UnixStream::connect(path).await?.into_split();
        let replies = Arc::new(Mutex::new(Replies::default()));
        let (closing, closed) = watch::channel(false);
        let (requests, queue) = mpsc::unbounded_channel();

        tokio::spawn(read_all(reader, Arc::clone(&replies), events, closing));
        tokio::spawn(write_all(writer, queue));
        Ok(Self {
            requests,
            replies,
            closed,
        })
    }

    pub(super) async fn call(&self, call: Call) -> Result<Answer, CallError> {
        let number = self.next_number()?;
        Ok(self.exchange(number, call).await?.answer)
    }

    /// Sends [`Call::Exec`] or [`Call::Attach`] as request `number`.
    pub(super) async fn start_session(
        &self,
        number: u64,
        call: Call,
    ) -> Result<(Answer, Started), CallError> {
        let (sender, exit) = watch::channel(None);
        // Before the request, because the exit may follow the reply at once.
        self.replies.lock().sessions.insert(number, sender);
        let reply = self.exchange(number, call).await;
        if !matches!(
            reply,
            Ok(Reply {
                answer: Answer::Session { .. },
                ..
            })
        ) {
            self.replies.lock().sessions.remove(&number);
        }

        let Reply {
            answer,
            descriptors,
        } = reply?;
        Ok((answer, Started { descriptors, exit }))
    }

    pub(super) fn next_number(&self) -> Result<u64, CallError> {
        let mut replies = self.replies.lock();
        replies.next_number += 1;
        if replies.closed {
            Err(CallError::Closed)
        } else {
            Ok(replies.next_number)
        }
    }

    async fn exchange(&self, number: u64, call: Call) -> Result<Reply, CallError> {
        // Registered before the request is sent, so that the reply finds its caller.
        let (sender, receiver) = oneshot::channel();
        {
            let mut replies = self.replies.lock();
            if replies.closed {
                return Err(CallError::Closed);
            }
            replies.waiting.insert(number, sender);
        }

        let frame = encode(&Request { number, call });
        let exchange = async {
            self.requests.send(frame).map_err(|_| CallError::Closed)?;
            receiver.await.map_err(|_| CallError::Closed)
        };
        let result = tokio::time::timeout(SHIM_REPLY_TIMEOUT, exchange)
            .await
            .unwrap_or(Err(CallError::Timeout));

        if result.is_err() {
            self.replies.lock().waiting.remove(&number);
        }
        result
    }

    pub(super) fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Waits until the shim closes its end, i.e. exits or accepts another agent.
    pub(super) async fn closed(&self) {
        // An error means that the reading task has ended, which has the same cause.
        let _ = self.closed.clone().wait_for(|closed| *closed).await;
    }
}

async fn write_all(mut writer: OwnedWriteHalf, mut requests: mpsc::UnboundedReceiver<Vec<u8>>) {
    while let Some(request) = requests.recv().await {
        if writer.write_all(&request).await.is_err() {
            return;
        }
    }
}

async fn read_all(
    reader: OwnedReadHalf,
    replies: Arc<Mutex<Replies>>,
    events: mpsc::Sender<RuntimeEvent>,
    closing: watch::Sender<bool>,
) {
    let mut buffer = Vec::new();
    let mut descriptors = VecDeque::new();
    'connection: loop {
        match receive(&reader, &mut buffer, &mut descriptors).await {
            Ok(0) | Err(_) => break,
            Ok(_) => {}
        }

        loop {
            match decode::<Message>(&mut buffer) {
                Ok(Some(Message::Reply { number, answer })) => {
                    let count = if let Answer::Session { streams, .. } = &answer {
                        streams.len()
                    } else {
                        0
                    };
                    let reply = Reply {
                        answer,
                        descriptors: descriptors.drain(..count.min(descriptors.len())).collect(),
                    };
                    if let Some(waiting) = replies.lock().waiting.remove(&number) {
                        // Fails if the caller has timed out.
                        let _ = waiting.send(reply);
                    }
                }
                Ok(Some(Message::Exited { container, exit })) => {
                    if events
                        .send(RuntimeEvent::Exited { container, exit })
                        .await
                        .is_err()
                    {
                        break 'connection;
                    }
                }
                Ok(Some(Message::SessionEnded { session, exit })) => {
                    if let Some(session) = replies.lock().sessions.remove(&session) {
                        session.send_replace(Some(exit));
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    tracing::error!(%error, "closing the connection to a shim: invalid message");
                    break 'connection;
                }
            }
        }
    }

    // Dropping the senders wakes all callers with an error.
    let mut replies = replies.lock();
    replies.closed = true;
    replies.waiting.clear();
    replies.sessions.clear();
    let _ = closing.send(true);
}

/// Appends what has arrived. Descriptors arrive no later than the end of their message. Returns 0
/// at the end.
async fn receive(
    reader: &OwnedReadHalf,
    buffer: &mut Vec<u8>,
    descriptors: &mut VecDeque<OwnedFd>,
) -> std::io::Result<usize> {
    reader
        .as_ref()
        .async_io(Interest::READABLE, || {
            // On the stack, not in the future of every idle connection.
            let mut bytes = [0u8; 16 << 10];
            let mut space =
                [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FRAME_DESCRIPTORS_MAX))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let socket = reader.as_ref();

            let received = recvmsg(
                socket,
                &mut [IoSliceMut::new(&mut bytes)],
                &mut control,
                RecvFlags::CMSG_CLOEXEC,
            )?;

            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(received) = message {
                    descriptors.extend(received);
                }
            }
            buffer.extend_from_slice(&bytes[..received.bytes]);
            Ok(received.bytes)
        })
        .await
}
