//! A minimal synchronous rtnetlink client.
//!
//! The agent uses it for the bridge and veth pairs, and the shim for the address in its network
//! namespace. The shim is single-threaded and has no async executor, which rules out the usual
//! library.

mod notices;
mod routes;
mod wireguard;

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use kontiki_rules::network::{Family, octets};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netdevice, recv, send,
    socket_with,
};

pub(crate) use self::notices::{Notices, bind_as_agent};
pub(crate) use self::routes::{Link, PROTOCOL, Route, Tunnel, Via, ip};
pub(crate) use self::wireguard::WireGuard;

const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const VETH_INFO_PEER: u16 = 1;
const IPV4_BITS: u8 = 32;
pub(crate) const ETHERNET_MTU: u32 = 1500;

/// A netlink socket in the network namespace in which it was opened.
#[derive(Debug)]
pub struct Netlink {
    socket: OwnedFd,
    /// For ioctls that look up interfaces by name.
    datagram: OwnedFd,
    sequence: u32,
}

impl Netlink {
    pub fn open() -> io::Result<Self> {
        // Protocol 0 is NETLINK_ROUTE.
        let socket = socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            None,
        )?;
        let datagram = socket_with(
            AddressFamily::INET,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC,
            None,
        )?;
        Ok(Self {
            socket,
            datagram,
            sequence: 0,
        })
    }

    /// The index of an interface, or `None` if it does not exist.
    pub fn index(&self, name: &str) -> io::Result<Option<u32>> {
        match netdevice::name_to_index(&self.datagram, name) {
            Ok(index) => Ok(Some(index)),
            Err(rustix::io::Errno::NODEV) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Sets a fixed `mac`: otherwise it changes with the bridge's ports, and the neighbours' ARP
    /// entries become stale.
    pub fn create_bridge(&mut self, name: &str, mac: [u8; 6]) -> io::Result<()> {
        let mut request = Encoder::link(libc::RTM_NEWLINK, CREATE, 0, 0, 0);
        request.string(libc::IFLA_IFNAME, name);
        request.attribute(libc::IFLA_ADDRESS, &mac);
        request.nested(libc::IFLA_LINKINFO, |info| {
            info.string(IFLA_INFO_KIND, "bridge")
        });
        self.exchange(request)
    }

    /// Creates a veth pair with `name` as a port of `bridge`, and `peer_name` in `peer_namespace`.
    /// Both ends are down, because the kernel fails slowly when asked to bring them up in the same
    /// request.
    pub fn create_veth(
        &mut self,
        name: &str,
        bridge: u32,
        peer_name: &str,
        peer_namespace: BorrowedFd<'_>,
    ) -> io::Result<()> {
        self.create_veth_with_mtu(name, bridge, peer_name, peer_namespace, ETHERNET_MTU)
    }

    pub(crate) fn create_veth_with_mtu(
        &mut self,
        name: &str,
        bridge: u32,
        peer_name: &str,
        peer_namespace: BorrowedFd<'_>,
        mtu: u32,
    ) -> io::Result<()> {
        let mut request = Encoder::link(libc::RTM_NEWLINK, CREATE, 0, 0, 0);
        request.string(libc::IFLA_IFNAME, name);
        request.attribute(libc::IFLA_MASTER, &bridge.to_ne_bytes());
        request.attribute(libc::IFLA_MTU, &mtu.to_ne_bytes());

        request.nested(libc::IFLA_LINKINFO, |info| {
            info.string(IFLA_INFO_KIND, "veth");
            info.nested(IFLA_INFO_DATA, |data| {
                data.nested(VETH_INFO_PEER, |peer| {
                    // The peer's own `struct ifinfomsg`.
                    peer.raw(&[0; 16]);
                    peer.string(libc::IFLA_IFNAME, peer_name);
                    peer.attribute(libc::IFLA_MTU, &mtu.to_ne_bytes());
                    peer.attribute(
                        libc::IFLA_NET_NS_FD,
                        &peer_namespace.as_raw_fd().to_ne_bytes(),
                    );
                });
            });
        });
        self.exchange(request)
    }

    pub fn set_up(&mut self, index: u32) -> io::Result<()> {
        let up = libc::IFF_UP.cast_unsigned();
        self.exchange(Encoder::link(libc::RTM_NEWLINK, 0, index, up, up))
    }

    /// Packets sent over the interface are then dropped silently.
    pub fn set_down(&mut self, index: u32) -> io::Result<()> {
        self.exchange(Encoder::link(
            libc::RTM_NEWLINK,
            0,
            index,
            0,
            libc::IFF_UP.cast_unsigned(),
        ))
    }

    pub(crate) fn set_bridge(&mut self, port: u32, bridge: u32) -> io::Result<()> {
        let mut request = Encoder::link(libc::RTM_NEWLINK, 0, port, 0, 0);
        request.attribute(libc::IFLA_MASTER, &bridge.to_ne_bytes());
        self.exchange(request)
    }

    /// Configures a pod's port of the bridge. An isolated one exchanges frames only with the node.
    pub(crate) fn set_up_port(&mut self, port: u32, is_isolated: bool) -> io::Result<()> {
        const IFLA_BRPORT_MODE: u16 = 4;
        const IFLA_BRPORT_MCAST_FLOOD: u16 = 27;
        const IFLA_BRPORT_BCAST_FLOOD: u16 = 30;
        const IFLA_BRPORT_ISOLATED: u16 = 33;

        let mut request = Encoder::new(libc::RTM_SETLINK, 0);
        request.raw(&[libc::AF_BRIDGE.to_ne_bytes()[0], 0, 0, 0]);
        request.raw(&port.to_ne_bytes());
        request.raw(&[0; 8]);
        request.nested(libc::IFLA_PROTINFO | NESTED, |port| {
            // Lets it send packets back to where they came from. Otherwise, the module
            // `br_netfilter` drops what a pod sends to itself through a Service.
            port.attribute(IFLA_BRPORT_MODE, &[1]);
            // Pods cannot look for their neighbours, and reach them only through the node with its
            // rules.
            port.attribute(IFLA_BRPORT_MCAST_FLOOD, &[0]);
            port.attribute(IFLA_BRPORT_BCAST_FLOOD, &[0]);
            port.attribute(IFLA_BRPORT_ISOLATED, &[is_isolated.into()]);
        });
        self.exchange(request)
    }

    pub(crate) fn set_mac(&mut self, index: u32, mac: [u8; 6]) -> io::Result<()> {
        let mut request = Encoder::link(libc::RTM_NEWLINK, 0, index, 0, 0);
        request.attribute(libc::IFLA_ADDRESS, &mac);
        self.exchange(request)
    }

    pub fn delete_link(&mut self, index: u32) -> io::Result<()> {
        self.exchange(Encoder::link(libc::RTM_DELLINK, 0, index, 0, 0))
    }

    pub fn add_address(
        &mut self,
        index: u32,
        address: IpAddr,
        prefix_length: u8,
    ) -> io::Result<()> {
        self.exchange(address_request(
            (libc::RTM_NEWADDR, CREATE_OR_REPLACE),
            index,
            address,
            prefix_length,
        ))
    }

    /// Adds an IPv4 address without a network, or renews its lifetime.
    pub(crate) fn add_host_address(
        &mut self,
        index: u32,
        address: IpAddr,
        lifetime: Duration,
    ) -> io::Result<()> {
        let mut request = address_request(
            (libc::RTM_NEWADDR, CREATE_OR_REPLACE),
            index,
            address,
            IPV4_BITS,
        );

        // `ifa_cacheinfo`: the preferred and the valid lifetime, and two time stamps.
        let seconds = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
        request.attribute(
            libc::IFA_CACHEINFO,
            [seconds, seconds, 0, 0]
                .map(u32::to_ne_bytes)
                .as_flattened(),
        );
        self.exchange(request)
    }

    pub(crate) fn delete_host_address(&mut self, index: u32, address: IpAddr) -> io::Result<()> {
        self.exchange(address_request(
            (libc::RTM_DELADDR, 0),
            index,
            address,
            IPV4_BITS,
        ))
    }

    /// Sends everything through a gateway on the link of an interface, even if no address shares a
    /// network with it.
    pub(crate) fn add_default_route(&mut self, interface: u32, gateway: IpAddr) -> io::Result<()> {
        let octets = octets(gateway);
        let bits =
            u8::try_from(octets.len() * 8).expect("invariant: addresses have at most 128 bits");
        // The kernel accepts a gateway only if it has a route to it.
        let mut to_gateway = route(gateway, bits, libc::RT_SCOPE_LINK);
        to_gateway.attribute(libc::RTA_DST, &octets);
        to_gateway.attribute(libc::RTA_OIF, &interface.to_ne_bytes());
        self.exchange(to_gateway)?;

        let mut request = route(gateway, 0, libc::RT_SCOPE_UNIVERSE);
        request.attribute(libc::RTA_GATEWAY, &octets);
        request.attribute(libc::RTA_OIF, &interface.to_ne_bytes());
        self.exchange(request)
    }

    /// Sends a request and waits for its acknowledgement.
    fn exchange(&mut self, request: Encoder) -> io::Result<()> {
        self.sequence += 1;
        let bytes = request.finish(self.sequence);
        send(&self.socket, &bytes, SendFlags::empty())?;

        loop {
            let mut buffer = [0u8; 8192];
            let (length, _) = recv(&self.socket, &mut buffer[..], RecvFlags::empty())?;
            if let Some(result) = acknowledgement(&buffer[..length], self.sequence) {
                return result;
            }
        }
    }
}

fn address_request(
    (kind, flags): (u16, i32),
    index: u32,
    address: IpAddr,
    prefix_length: u8,
) -> Encoder {
    let mut request = Encoder::new(kind, flags);
    // Duplicate address detection would block an IPv6 address for a second.
    let flags = if address.is_ipv6() {
        libc::IFA_F_NODAD as u8
    } else {
        0
    };
    request.raw(&[family(address), prefix_length, flags, 0]);
    request.raw(&index.to_ne_bytes());
    request.attribute(libc::IFA_LOCAL, &octets(address));
    request.attribute(libc::IFA_ADDRESS, &octets(address));
    request
}

fn route(family_of: IpAddr, destination_bits: u8, scope: u8) -> Encoder {
    let mut request = Encoder::new(libc::RTM_NEWROUTE, CREATE_OR_REPLACE);
    let table = libc::RT_TABLE_MAIN;
    let protocol = libc::RTPROT_BOOT;
    let kind = libc::RTN_UNICAST;
    // A `struct rtmsg`.
    request.raw(&[
        family(family_of),
        destination_bits,
        0,
        0,
        table,
        protocol,
        scope,
        kind,
    ]);
    request.raw(&0u32.to_ne_bytes());
    request
}

fn family(address: IpAddr) -> u8 {
    code(Family::of(address))
}

/// `AF_INET` or `AF_INET6`.
pub(crate) fn code(family: Family) -> u8 {
    let code = if family == Family::V4 {
        libc::AF_INET
    } else {
        libc::AF_INET6
    };
    u8::try_from(code).expect("invariant: address families are small")
}

/// Asks for all objects of a kind, and passes on each without its header.
pub(crate) fn list(
    socket: &OwnedFd,
    request: &[u8],
    mut each: impl FnMut(&[u8]),
) -> io::Result<()> {
    send(socket, request, SendFlags::empty())?;

    let mut buffer = vec![0; 1 << 15];
    loop {
        let (length, _) = recv(socket, &mut buffer[..], RecvFlags::empty())?;
        for (kind, message) in messages(&buffer[..length]) {
            if [libc::NLMSG_DONE, libc::NLMSG_ERROR].contains(&kind.into()) {
                let code = message
                    .first_chunk()
                    .map_or(0, |code| i32::from_ne_bytes(*code));
                return if code < 0 {
                    Err(io::Error::from_raw_os_error(-code))
                } else {
                    Ok(())
                };
            }
            each(message);
        }
    }
}

/// Splits a datagram into messages: their type, and what follows their header.
pub(super) fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        // A `struct nlmsghdr` has 16 bytes, and starts with length, type and flags.
        let [a, b, c, d, kind @ .., _, _] = *bytes.first_chunk::<8>()?;
        let length = (u32::from_ne_bytes([a, b, c, d]) as usize).max(16);
        let message = bytes.get(16..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes(kind), message))
    })
}

/// The value of an attribute that holds a string.
pub(crate) fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value.strip_suffix(b"\0").unwrap_or(value)).into_owned()
}

/// Marks attributes that hold others.
pub(crate) const NESTED: u16 = 1 << 15;

/// Splits attributes into type and value.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let field = |at: usize| Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?));
        let length = usize::from(field(0)?);
        let kind = field(2)? & !NESTED;
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// The value of a nested attribute.
pub(crate) fn find<'a>(bytes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(bytes, |bytes, wanted| {
        Some(attributes(bytes).find(|(kind, _)| kind == wanted)?.1)
    })
}

/// Parses an `NLMSG_ERROR` with this sequence number, in which error 0 is success.
pub(crate) fn acknowledgement(bytes: &[u8], sequence: u32) -> Option<io::Result<()>> {
    let field = |at: usize| Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?));
    let kind = u16::from_ne_bytes(bytes.get(4..6)?.try_into().ok()?);
    if i32::from(kind) != libc::NLMSG_ERROR || field(8)? != sequence {
        return None;
    }
    match field(16)?.cast_signed() {
        0 => Some(Ok(())),
        error => Some(Err(io::Error::from_raw_os_error(-error))),
    }
}

const CREATE: i32 = libc::NLM_F_CREATE | libc::NLM_F_EXCL;
const CREATE_OR_REPLACE: i32 = libc::NLM_F_CREATE | libc::NLM_F_REPLACE;

/// Encodes a request: a header and attributes, each padded to four bytes.
pub(crate) struct Encoder {
    bytes: Vec<u8>,
}

impl Encoder {
    fn new(kind: u16, flags: i32) -> Self {
        Self::unacknowledged(kind, libc::NLM_F_ACK | flags)
    }

    /// A request that the kernel answers only if it fails.
    pub(crate) fn unacknowledged(kind: u16, flags: i32) -> Self {
        let flags =
            u16::try_from(libc::NLM_F_REQUEST | flags).expect("invariant: flags are 16 bits");
        // A `struct nlmsghdr`. `finish` fills in its length and sequence number.
        let mut bytes = vec![0; 16];
        bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
        bytes[6..8].copy_from_slice(&flags.to_ne_bytes());
        Self { bytes }
    }

    /// A request with a `struct ifinfomsg`.
    fn link(kind: u16, flags: i32, index: u32, set: u32, change: u32) -> Self {
        let mut request = Self::new(kind, flags);
        request.raw(&[0; 4]);
        request.raw(&index.to_ne_bytes());
        request.raw(&set.to_ne_bytes());
        request.raw(&change.to_ne_bytes());
        request
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    pub(crate) fn string(&mut self, kind: u16, value: &str) {
        let mut bytes = value.as_bytes().to_vec();
        bytes.push(0);
        self.attribute(kind, &bytes);
    }

    pub(crate) fn attribute(&mut self, kind: u16, value: &[u8]) {
        self.nested(kind, |inner| inner.raw(value));
    }

    pub(crate) fn nested(&mut self, kind: u16, fill: impl FnOnce(&mut Self)) {
        let start = self.bytes.len();
        // Room for the length, which is known only afterwards.
        self.raw(&[0; 2]);
        self.raw(&kind.to_ne_bytes());
        fill(self);

        let length =
            u16::try_from(self.bytes.len() - start).expect("invariant: requests are small");
        self.bytes[start..start + 2].copy_from_slice(&length.to_ne_bytes());
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }

    pub(crate) fn finish(mut self, sequence: u32) -> Vec<u8> {
        let length = u32::try_from(self.bytes.len()).expect("invariant: requests are small");
        self.bytes[..4].copy_from_slice(&length.to_ne_bytes());
        self.bytes[8..12].copy_from_slice(&sequence.to_ne_bytes());
        self.bytes
    }
}

/// Of WireGuard.
pub type PublicKey = [u8; 32];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_nest_and_are_padded() {
        let mut request = Encoder::new(libc::RTM_NEWLINK, 0);
        request.nested(18, |info| info.string(1, "veth"));
        let bytes = request.finish(1);
        assert_eq!(bytes.len(), 16 + 4 + 12);
        assert_eq!(bytes[16..20], [16, 0, 18, 0]);
        assert_eq!(bytes[20..29], *b"\x09\x00\x01\x00veth\0");
        let (kind, value) = attributes(&bytes[16..]).next().unwrap();
        assert_eq!(
            (kind, attributes(value).collect::<Vec<_>>()),
            (18, vec![(1, &b"veth\0"[..])])
        );
        assert_eq!(
            attributes(&[9, 0, 1, 0]).count(),
            0,
            "longer than the message"
        );
    }

    #[test]
    fn acknowledgements_are_matched_by_sequence_number() {
        let mut bytes = vec![0u8; 36];
        bytes[4..6].copy_from_slice(&2u16.to_ne_bytes());
        bytes[8..12].copy_from_slice(&7u32.to_ne_bytes());
        assert!(acknowledgement(&bytes, 6).is_none());
        assert!(acknowledgement(&bytes, 7).unwrap().is_ok());
        bytes[16..20].copy_from_slice(&(-libc::EEXIST).to_ne_bytes());
        assert_eq!(
            acknowledgement(&bytes, 7)
                .unwrap()
                .unwrap_err()
                .raw_os_error(),
            Some(libc::EEXIST)
        );
    }
}
