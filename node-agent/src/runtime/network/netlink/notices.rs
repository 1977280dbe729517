//! Subscriptions to the kernel's notifications about nf_tables, links, addresses and routes.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, Protocol, SocketFlags, SocketType, bind, socket_with};
use tokio::net::UdpSocket;

use super::messages;
use crate::runtime::sys;

/// The upper half of the netlink port IDs from which agents change nf_tables. The kernel hands out
/// only process IDs, which are smaller, and negative numbers.
const AGENT_PORTS: u32 = 0x4b54_0000;
const UPPER_HALF: u32 = 0xffff_0000;
/// The offset of `nlmsg_pid` in a message's header.
const PORT_OFFSET: u32 = 12;

/// Gives a socket a port ID by which [`Notices::of_rules`] recognises its changes.
pub(crate) fn bind_as_agent(socket: &OwnedFd) -> io::Result<()> {
    let mut bound =
        (0..=!UPPER_HALF).map(|port| bind(socket, &SocketAddrNetlink::new(AGENT_PORTS | port, 0)));
    Ok(bound
        .find(|bound| *bound != Err(Errno::ADDRINUSE))
        .unwrap_or(Err(Errno::ADDRINUSE))?)
}

#[derive(Debug)]
pub(crate) struct Notices {
    /// The `recv` of this type works for any socket with datagrams.
    socket: UdpSocket,
    buffer: Vec<u8>,
}

impl Notices {
    /// Changes of nf_tables by programs other than agents. The kernel has to drop those of agents:
    /// a large transaction would overflow the socket, which counts as a change, and the repair
    /// would overflow it again.
    pub(crate) fn of_rules() -> io::Result<Self> {
        let notices = Self::open(Some(NETFILTER), 1 << (libc::NFNLGRP_NFTABLES - 1))?;

        // Classic BPF loads in network byte order.
        let loaded = |value: u32| u32::from_be_bytes(value.to_ne_bytes());
        let step = |code: u32, jf, k| libc::sock_filter {
            code: code as u16,
            jt: 0,
            jf,
            k,
        };
        let program = [
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, PORT_OFFSET),
            step(
                libc::BPF_ALU | libc::BPF_AND | libc::BPF_K,
                0,
                loaded(UPPER_HALF),
            ),
            step(
                libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K,
                1,
                loaded(AGENT_PORTS),
            ),
            step(libc::BPF_RET | libc::BPF_K, 0, 0),
            step(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
        ];

        sys::attach_socket_filter(notices.socket.as_fd(), &program)?;
        Ok(notices)
    }

    pub(crate) fn of_links() -> io::Result<Self> {
        let addresses = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
        let routes = libc::RTMGRP_IPV4_ROUTE | libc::RTMGRP_IPV6_ROUTE;
        Self::open(
            None,
            (libc::RTMGRP_LINK | addresses | routes).cast_unsigned(),
        )
    }

    fn open(protocol: Option<Protocol>, groups: u32) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
        bind(&socket, &SocketAddrNetlink::new(0, groups))?;
        Ok(Self {
            socket: UdpSocket::from_std(socket.into())?,
            buffer: vec![0; 1 << 15],
        })
    }

    /// The type and content of the next messages. `None` if some were lost. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<impl Iterator<Item = (u16, &[u8])>> {
        let length = self.socket.recv(&mut self.buffer).await.ok()?;
        Some(messages(&self.buffer[..length]))
    }
}
