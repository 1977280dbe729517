//! Receives descriptors from another process.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

/// Reads one byte, and returns the descriptors that came with it. `None` at the end, or unless there are exactly `N`.
pub(in crate::runtime) fn receive_descriptors<const N: usize>(socket: &OwnedFd) -> io::Result<Option<[OwnedFd; N]>> {
    let mut space = vec![MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(N))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    Ok(match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(descriptors)) => Vec::from_iter(descriptors).try_into().ok(),
        _ => None,
    })
}
