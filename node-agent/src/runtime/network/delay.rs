//! Delays the packets that rules send to a netfilter queue, for `kontiki dev delay`.
//!
//! Unlike netem, a queue takes only chosen packets of an interface, and ends with its socket. The
//! packets stay in the kernel, which only tells their numbers.

#![allow(clippy::disallowed_methods)]

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::sockopt::{
    Timeout, set_socket_recv_buffer_size, set_socket_recv_buffer_size_force, set_socket_timeout,
};
use rustix::net::{RecvFlags, SendFlags, recv, send};

use super::netlink::{self, Encoder};
use super::nftables::{Socket, netfilter_message, transact};
use crate::runtime::background::Background;
use crate::runtime::limits::DELAYED_PACKETS_MAX;

/// Far from the small numbers that firewalls use.
const QUEUE_NUMBERS: Range<u16> = 0x4b54..0x4c54;
/// What the kernel charges a socket for the notice of one packet, at most.
const NOTICE_BYTES: usize = 1024;
const WAIT_MIN: Duration = Duration::from_micros(100);
const WAIT_MAX: Duration = Duration::from_millis(50);

/// Dropping it drops the packets that it holds.
#[derive(Debug)]
pub(super) struct DelayQueue {
    pub(super) number: u16,
    _thread: Background,
}

impl DelayQueue {
    pub(super) fn open(delay: Duration) -> io::Result<Self> {
        let socket = Socket::open()?;
        let size = DELAYED_PACKETS_MAX as usize * NOTICE_BYTES;
        set_socket_recv_buffer_size_force(&socket, size)
            .or_else(|_| set_socket_recv_buffer_size(&socket, size))?;

        let mut number = QUEUE_NUMBERS.start;
        while let Err(error) = bind(&socket, number) {
            number += 1;
            // A queue that is taken fails like a lack of privilege.
            if !QUEUE_NUMBERS.contains(&number) {
                return Err(error);
            }
        }

        let thread = Background::start(move |is_wanted| {
            if let Err(error) = relay(&socket, number, delay, is_wanted) {
                tracing::error!(%error, "packets are no longer delayed");
            }
        });
        Ok(Self {
            number,
            _thread: thread,
        })
    }
}

fn bind(socket: &Socket, queue: u16) -> io::Result<()> {
    let mut request = message(libc::NFQNL_MSG_CONFIG, libc::NLM_F_ACK, queue);
    let mut set = |kind: i32, value: &[u8]| request.attribute(kind as u16, value);
    set(
        libc::NFQA_CFG_CMD,
        &[libc::NFQNL_CFG_CMD_BIND as u8, 0, 0, 0],
    );
    set(
        libc::NFQA_CFG_PARAMS,
        &[0, 0, 0, 0, libc::NFQNL_COPY_META as u8],
    );
    set(
        libc::NFQA_CFG_QUEUE_MAXLEN,
        &DELAYED_PACKETS_MAX.to_be_bytes(),
    );
    // Otherwise the kernel would segment each large packet first.
    set(libc::NFQA_CFG_MASK, &libc::NFQA_CFG_F_GSO.to_be_bytes());
    set(libc::NFQA_CFG_FLAGS, &libc::NFQA_CFG_F_GSO.to_be_bytes());

    transact(socket, &request.finish(1), 1)
}

fn relay(
    socket: &Socket,
    queue: u16,
    delay: Duration,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<()> {
    let mut held = VecDeque::<(Instant, PacketId)>::new();
    let mut buffer = [0; NOTICE_BYTES];

    while is_wanted() {
        let now = Instant::now();
        let due = held.partition_point(|(due, _)| *due <= now);
        if let Some((_, last)) = held.drain(..due).next_back() {
            send(socket, &accept_up_to(last, queue), SendFlags::empty())?;
        }

        let wait = held.front().map_or(WAIT_MAX, |(due, _)| *due - now);
        set_socket_timeout(socket, Timeout::Recv, Some(wait.clamp(WAIT_MIN, WAIT_MAX)))?;
        let length = match recv(socket, &mut buffer[..], RecvFlags::empty()) {
            Ok((length, _)) => length,
            // The kernel has dropped any packet whose notice did not fit.
            Err(Errno::AGAIN | Errno::INTR | Errno::NOBUFS) => continue,
            Err(error) => return Err(error.into()),
        };

        let packets = netlink::messages(&buffer[..length]).filter_map(packet_id);
        held.extend(packets.map(|id| (Instant::now() + delay, id)));
    }
    Ok(())
}

type PacketId = [u8; 4];

fn packet_id((kind, notice): (u16, &[u8])) -> Option<PacketId> {
    if i32::from(kind) != libc::NFNL_SUBSYS_QUEUE << 8 | libc::NFQNL_MSG_PACKET {
        return None;
    }
    // The attributes follow a `struct nfgenmsg`.
    let header = netlink::find(notice.get(4..)?, &[libc::NFQA_PACKET_HDR as u16])?;
    header.first_chunk().copied()
}

fn accept_up_to(last: PacketId, queue: u16) -> Vec<u8> {
    let verdict = [libc::NF_ACCEPT.to_be_bytes(), last];
    let mut request = message(libc::NFQNL_MSG_VERDICT_BATCH, 0, queue);
    request.attribute(libc::NFQA_VERDICT_HDR as u16, verdict.as_flattened());
    request.finish(0)
}

fn message(kind: i32, flags: i32, queue: u16) -> Encoder {
    netfilter_message(
        libc::NFNL_SUBSYS_QUEUE << 8 | kind,
        flags,
        libc::AF_UNSPEC,
        queue.into(),
    )
}
