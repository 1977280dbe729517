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
use std::time::Duration;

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
    /// The first order.
    Start(Settings),
    Object(Group, Name, Option<Box<RawValue>>),
    /// Comes with the port's socket.
    Serve(Port, Arc<Job>),
    Close(Port),
    /// Carries out the orders since the last commit. Answered with [`Done`].
    Commit,
    /// Replaces the predecessor in this run directory. Answered with [`Done`].
    TakeOver(PathBuf),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Done;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Settings {
    pub cluster_domain: String,
    pub resolv_conf: Option<PathBuf>,
    pub trusted_proxies: Vec<String>,
    /// Without an agent for so long, the data plane closes all ports but those of DNS.
    pub unattended_max: Duration,
}

pub(super) struct Channel {
    stream: UnixStream,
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

        let start = || {
            let descriptors = descriptor.map(|descriptor| descriptor.as_fd());
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if descriptors.is_some() {
                control.push(SendAncillaryMessage::ScmRights(descriptors.as_slice()));
            }
            let bytes = [IoSlice::new(&frame)];
            Ok(sendmsg(
                &self.stream,
                &bytes,
                &mut control,
                SendFlags::NOSIGNAL,
            )?)
        };
        let sent = self.stream.async_io(Interest::WRITABLE, start).await?;
        self.stream.write_all(&frame[sent..]).await
    }

    /// Fails with `UnexpectedEof` once the peer has gone. Cancel safe.
    pub(super) async fn receive<T: DeserializeOwned>(
        &mut self,
    ) -> io::Result<(T, Option<OwnedFd>)> {
        self.fill(HEADER_BYTES).await?;
        let mut header = &self.received[..HEADER_BYTES];
        let length = header.get_u32_le() as usize;
        let has_descriptor = header.get_u8() != 0;

        self.fill(HEADER_BYTES + length).await?;
        let frame = self.received.split_to(HEADER_BYTES + length);
        let message = serde_json::from_slice(&frame[HEADER_BYTES..])?;
        if !has_descriptor {
            return Ok((message, None));
        }

        match self.descriptors.pop_front() {
            Some(descriptor) => Ok((message, Some(descriptor))),
            // The kernel drops a descriptor for which the receiver has no room.
            None => Err(io::Error::other("too many open files to receive a socket")),
        }
    }

    /// Waits for the end of a peer that has nothing to say. Cancel safe.
    pub(super) async fn closed(&mut self) {
        while self.receive::<Box<RawValue>>().await.is_ok() {}
    }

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
