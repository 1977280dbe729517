//! Sockets for Ethernet frames.

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use super::check;

/// Binds an `AF_PACKET` socket to an interface and an EtherType.
pub(in crate::runtime) fn bind_packet_socket(
    socket: BorrowedFd<'_>,
    interface: u32,
    ether_type: u16,
) -> io::Result<()> {
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: ether_type.to_be(),
        sll_ifindex: interface.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    let length = size_of_val(&address) as libc::socklen_t;
    // SAFETY: `address` is initialised and has `length` bytes. The kernel only reads it.
    check(unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) }.into())
        .map(drop)
}
