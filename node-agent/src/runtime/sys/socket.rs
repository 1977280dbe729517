//! Receives descriptors from another process, and filters what a socket receives.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

/// Reads one byte, and returns the descriptors that came with it. `None` at the end, or unless
/// there are exactly `N`.
pub(in crate::runtime) fn receive_descriptors<const N: usize>(
    socket: &OwnedFd,
) -> io::Result<Option<[OwnedFd; N]>> {
    let mut space = vec![MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(N))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut [0])],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;

    Ok(match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(descriptors)) => {
            descriptors.collect::<Vec<_>>().try_into().ok()
        }
        _ => None,
    })
}

/// Drops the datagrams for which a classic BPF program returns 0.
pub(in crate::runtime) fn attach_socket_filter(
    socket: BorrowedFd<'_>,
    steps: &[libc::sock_filter],
) -> io::Result<()> {
    let len = u16::try_from(steps.len()).map_err(io::Error::other)?;
    let program = libc::sock_fprog {
        len,
        filter: steps.as_ptr().cast_mut(),
    };
    let value = (&raw const program).cast();
    let length = size_of_val(&program) as libc::socklen_t;

    // SAFETY: `program` has `length` bytes and points to `len` steps. The kernel only reads and
    // copies them.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_FILTER,
            value,
            length,
        )
    };
    super::check(result.into()).map(drop)
}
