//! The shim's end of the connection to the agent: a non-blocking socket with buffers for both
//! directions.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use super::warn;
use crate::runtime::limits::FRAME_DESCRIPTORS_MAX;
use crate::runtime::protocol::{Message, Request, decode, encode};

#[derive(Debug)]
pub(super) struct Session {
    socket: OwnedFd,
    inbox: Vec<u8>,
    outbox: VecDeque<Frame>,
    /// Whether epoll also reports when the socket is writable.
    awaits_writable: bool,
}

/// The unsent rest of a message. Its descriptors go with the first byte.
#[derive(Debug)]
struct Frame {
    bytes: Vec<u8>,
    descriptors: Vec<OwnedFd>,
}

impl Session {
    pub(super) fn new(socket: OwnedFd) -> Self {
        Self {
            socket,
            inbox: Vec::new(),
            outbox: VecDeque::new(),
            awaits_writable: false,
        }
    }

    /// Appends complete requests to `requests`. Returns false if the connection must be closed.
    pub(super) fn read(&mut self, requests: &mut Vec<Request>) -> bool {
        let mut open = true;
        loop {
            let mut buffer = [0u8; 16 << 10];
            match rustix::io::read(&self.socket, &mut buffer) {
                Ok(0) => {
                    open = false;
                    break;
                }
                Ok(length) => self.inbox.extend_from_slice(&buffer[..length]),
                Err(Errno::AGAIN) => break,
                Err(Errno::INTR) => {}
                Err(_) => {
                    open = false;
                    break;
                }
            }
        }

        // Requests that arrived before the end of the file are still served.
        loop {
            match decode(&mut self.inbox) {
                Ok(Some(request)) => requests.push(request),
                Ok(None) => return open,
                Err(error) => {
                    warn(format_args!("{error}"));
                    return false;
                }
            }
        }
    }

    pub(super) fn queue(&mut self, message: &Message, descriptors: Vec<OwnedFd>) {
        assert!(
            descriptors.len() <= FRAME_DESCRIPTORS_MAX,
            "invariant: a process has three standard streams"
        );
        self.outbox.push_back(Frame {
            bytes: encode(message),
            descriptors,
        });
    }

    /// Sends as much as the socket accepts. Returns false if the connection must be closed.
    pub(super) fn flush(&mut self, epoll: &OwnedFd, token: u64) -> bool {
        while let Some(frame) = self.outbox.front_mut() {
            match frame.send(&self.socket) {
                Ok(()) if frame.bytes.is_empty() => drop(self.outbox.pop_front()),
                Ok(()) | Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                Err(_) => return false,
            }
        }

        // Writability is watched only while frames wait, or epoll would report it all the time.
        let is_blocked = !self.outbox.is_empty();
        if is_blocked != self.awaits_writable {
            let flags = if is_blocked {
                EventFlags::IN | EventFlags::OUT
            } else {
                EventFlags::IN
            };
            if epoll::modify(epoll, &self.socket, EventData::new_u64(token), flags).is_err() {
                return false;
            }
            self.awaits_writable = is_blocked;
        }
        true
    }
}

impl Frame {
    fn send(&mut self, socket: &OwnedFd) -> Result<(), Errno> {
        let mut space =
            [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FRAME_DESCRIPTORS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        let descriptors: Vec<BorrowedFd<'_>> = self
            .descriptors
            .iter()
            .map(|descriptor| descriptor.as_fd())
            .collect();
        if !descriptors.is_empty() {
            let fits = control.push(SendAncillaryMessage::ScmRights(&descriptors));
            assert!(
                fits,
                "invariant: the buffer has room for all descriptors of a frame"
            );
        }

        let sent = sendmsg(
            socket,
            &[IoSlice::new(&self.bytes)],
            &mut control,
            SendFlags::NOSIGNAL,
        )?;
        drop(self.bytes.drain(..sent));
        // The descriptors went with the first byte, and must not be sent again with the rest.
        self.descriptors.clear();
        Ok(())
    }
}
