//! Messages over a Unix socket, each with at most one descriptor.
//!
//! A frame is the length of its JSON in four bytes, a byte that says whether a descriptor comes
//! with it, and the JSON. Different releases exchange such frames, so the format never changes.

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;

use crate::network::desired::{Group, Job, Name, Port};

const HEADER_BYTES: usize = 5;
const READ_BYTES: usize = 16 << 10;

/// An order from an agent to its own data plane, which is of the same release.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// Configures the data plane. It is the first order, and comes only once.
    Start(Settings),
    /// Sets an object to this JSON, or removes the object.
    Object(Group, Name, Option<Box<RawValue>>),
    /// Starts to serve a port, or changes how. The frame carries the port's socket.
    Serve(Port, Arc<Job>),
    Close(Port),
    /// Carries out the orders since the last commit. The answer is [`Done`]. Without any orders,
    /// it is a ping.
    Commit,
    /// Replaces the predecessor in this run directory. The answer is [`Done`].
    TakeOver(PathBuf),
}

/// The data plane's answer to an order that it has carried out.
#[derive(Serialize, Deserialize)]
pub(super) struct Done;

/// The part of the agent's configuration that the data plane needs.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Settings {
    pub bridge: String,
    pub cluster_domain: String,
    pub resolv_conf: Option<PathBuf>,
    pub trusted_proxies: Vec<String>,
}

/// A message that has arrived, with the descriptor that its sender has attached.
pub(super) struct Frame<T> {
    pub message: T,
    pub descriptor: Option<OwnedFd>,
}

/// One end of a connection.
pub(super) struct Channel {
    stream: UnixStream,
    /// The bytes and descriptors that have been read, but not yet returned as a frame.
    received: BytesMut,
    descriptors: VecDeque<OwnedFd>,
}

impl Channel {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self {
            stream,
            received: BytesMut::new(),
            descriptors: VecDeque::new(),
        }
    }

    /// Sends one frame. It is not cancel safe: the peer could be left with a part of the frame.
    pub(super) async fn send(
        &mut self,
        message: &impl Serialize,
        descriptor: Option<&OwnedFd>,
    ) -> io::Result<()> {
        let json = serde_json::to_vec(message)?;
        let length = u32::try_from(json.len()).map_err(io::Error::other)?;
        let frame = [
            &length.to_le_bytes()[..],
            &[descriptor.is_some().into()],
            &json,
        ]
        .concat();

        // The descriptor travels with the first bytes, so it arrives no later than its header.
        let start = || {
            let descriptors = descriptor.map(|descriptor| descriptor.as_fd());
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if descriptors.is_some() {
                control.push(SendAncillaryMessage::ScmRights(descriptors.as_slice()));
            }

            let bytes = [IoSlice::new(&frame)];
            sendmsg(&self.stream, &bytes, &mut control, SendFlags::NOSIGNAL)
                .map_err(io::Error::from)
        };
        let sent = self.stream.async_io(Interest::WRITABLE, start).await?;
        self.stream.write_all(&frame[sent..]).await
    }

    /// Receives one frame, or fails with `UnexpectedEof` once the peer has gone. It is cancel safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<Frame<T>> {
        self.fill(HEADER_BYTES).await?;
        let mut header = &self.received[..HEADER_BYTES];
        let length = header.get_u32_le() as usize;
        let has_descriptor = header.get_u8() != 0;

        self.fill(HEADER_BYTES + length).await?;
        let bytes = self.received.split_to(HEADER_BYTES + length);
        let message = serde_json::from_slice(&bytes[HEADER_BYTES..])?;

        let descriptor = has_descriptor.then(|| self.take_descriptor()).transpose()?;
        Ok(Frame {
            message,
            descriptor,
        })
    }

    fn take_descriptor(&mut self) -> io::Result<OwnedFd> {
        // The kernel drops a descriptor for which the receiver has no room.
        self.descriptors
            .pop_front()
            .ok_or_else(|| io::Error::other("too many open files to receive a socket"))
    }

    /// Waits for the end of a peer that has nothing to say. It is cancel safe.
    pub(super) async fn closed(&mut self) {
        while self.receive::<Box<RawValue>>().await.is_ok() {}
    }

    /// Reads until at least `length` bytes are buffered.
    async fn fill(&mut self, length: usize) -> io::Result<()> {
        while self.received.len() < length {
            let read = || {
                let mut bytes = [0; READ_BYTES];
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
                let mut control = RecvAncillaryBuffer::new(&mut space);
                let buffers = &mut [IoSliceMut::new(&mut bytes)];
                let count =
                    recvmsg(&self.stream, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;

                for message in control.drain() {
                    if let RecvAncillaryMessage::ScmRights(descriptors) = message {
                        self.descriptors.extend(descriptors);
                    }
                }
                self.received.extend_from_slice(&bytes[..count]);
                Ok(count)
            };
            if self.stream.async_io(Interest::READABLE, read).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}
