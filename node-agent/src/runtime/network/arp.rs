//! Answers ARP for the address of a load balancer.
//!
//! The address is on no interface. So the node's own ports are closed there, and a node without an
//! agent falls silent.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;

use kontiki_rules::network::octets;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use tokio::net::UdpSocket;

use super::Netlink;
use crate::runtime::limits::{ARP_ANNOUNCEMENT_INTERVAL, ARP_ANNOUNCEMENTS};
use crate::runtime::sys;

/// EtherType, hardware and protocol types with their lengths, and the high byte of the operation
/// (RFC 826).
const HEADER: [u8; 9] = [8, 6, 0, 1, 8, 0, 6, 4, 0];
const REQUEST: u8 = 1;
const REPLY: u8 = 2;
const BROADCAST: [u8; 6] = [0xff; 6];

/// Tells the neighbours that `address` is here now, and answers their requests.
///
/// # Errors
/// If the machine has no link with this address, or loses it.
pub async fn announce(address: IpAddr) -> io::Result<Infallible> {
    let (socket, mac) = open(address)?;
    let own = [&mac[..], &octets(address)].concat();
    let frame = |to: &[u8], operation, target: &[u8]| {
        [to, &mac, &HEADER, &[operation], &own, target].concat()
    };

    let mut ticks = tokio::time::interval(ARP_ANNOUNCEMENT_INTERVAL);
    let mut announcements = 0;
    loop {
        let mut request = [0; 42];
        let answer = tokio::select! {
            _ = ticks.tick(), if announcements < ARP_ANNOUNCEMENTS => {
                announcements += 1;
                frame(&BROADCAST, REQUEST, &own)
            }
            received = socket.recv(&mut request) => {
                received?;

                // The sender's MAC and IP address, and the target's IP address.
                let (sender, wanted) = (&request[22..32], &request[38..]);
                // A node that takes over asks for its own address.
                if request[12..21] != HEADER || request[21] != REQUEST || !own.ends_with(wanted) || sender.ends_with(wanted) {
                    continue;
                }
                frame(&sender[..6], REPLY, sender)
            }
        };
        socket.send(&answer).await?;
    }
}

/// Returns a socket on the address's link, and the machine's MAC address there.
fn open(address: IpAddr) -> io::Result<(UdpSocket, Vec<u8>)> {
    let mut netlink = Netlink::open()?;
    let link = netlink
        .addresses()?
        .into_iter()
        .find(|own| own.network.contains(address));
    let interface = link
        .ok_or_else(|| io::Error::other("no link of this machine has the address's network"))?
        .interface;
    let mac = netlink.link_attribute(interface, libc::IFLA_ADDRESS)?;

    let socket = socket_with(
        AddressFamily::PACKET,
        SocketType::RAW,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        None,
    )?;
    sys::bind_packet_socket(socket.as_fd(), interface, libc::ETH_P_ARP as u16)?;
    // Its `send` and `recv` work for any socket with datagrams.
    Ok((
        UdpSocket::from_std(socket.into())?,
        mac.ok_or_else(|| io::Error::other("the link is not Ethernet"))?,
    ))
}
