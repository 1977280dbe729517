//! Asks a machine for an ICMP echo, as `ping` does.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, connect, ipproto, recv,
    send,
};

/// Type, code and checksum of a request, and its empty identifier and sequence number.
const REQUEST: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
const ANSWER: u8 = 0;

/// Whether `to` answers a packet from `from`, an address of this machine. Blocks for at most
/// `time_limit`.
///
/// # Errors
/// If this machine cannot send it. Needs root.
pub fn answers(from: IpAddr, to: IpAddr, time_limit: Duration) -> io::Result<bool> {
    let socket = rustix::net::socket_with(
        AddressFamily::INET,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(ipproto::ICMP),
    )?;
    bind(&socket, &SocketAddr::new(from, 0))?;
    connect(&socket, &SocketAddr::new(to, 0))?;
    send(&socket, &REQUEST, SendFlags::empty())?;

    let started = Instant::now();
    while let Some(left) = time_limit
        .checked_sub(started.elapsed())
        .filter(|left| *left > Duration::from_millis(1))
    {
        set_socket_timeout(&socket, Timeout::Recv, Some(left))?;
        let mut packet = [0_u8; 128];
        // Fails after the timeout, or if a router reports the destination unreachable.
        let Ok((length, _)) = recv(&socket, &mut packet[..], RecvFlags::empty()) else {
            return Ok(false);
        };

        // The IP header has a variable length, in units of four bytes.
        let message = packet[..length]
            .get(usize::from(packet[0] & 0xf) * 4..)
            .unwrap_or_default();
        if message.first() == Some(&ANSWER) {
            return Ok(true);
        }
    }
    Ok(false)
}
