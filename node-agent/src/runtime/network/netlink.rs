//! A minimal synchronous rtnetlink client.
//!
//! The agent uses it for the bridge and veth pairs, and the shim for the address in its network
//! namespace. `netlink-packet-route` encodes the requests and decodes the headers of answers.
//! Attributes are picked with [`find`]: the crate refuses a whole message for one attribute that it
//! cannot parse, and those change with the kernel.
//!
//! The framing here also serves nf_tables, conntrack, WireGuard and xfrm.

mod notices;
mod peers;
mod routes;
mod traffic_control;
mod wireguard;
mod xfrm;

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::time::Duration;

use kontiki_rules::network::Family;
use netlink_packet_core::{Emitable, Nla};
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressHeader, AddressHeaderFlags,
};
use netlink_packet_route::link::LinkAttribute::{self, Address, Controller, IfName, Mtu, NetNsFd};
use netlink_packet_route::link::{
    InfoBridgePort, InfoData, InfoKind, InfoVeth, LinkFlags, LinkHeader, LinkInfo, LinkMessage,
};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netdevice, recv, send,
    socket_with,
};

pub(crate) use self::notices::{Notices, bind_as_agent};
pub(crate) use self::routes::{
    Link, PROTOCOL, Route, Tunnel, Via, ip, split_address, split_link, split_route,
};
pub(crate) use self::traffic_control::Passage;
pub(crate) use self::wireguard::WireGuard;
pub(crate) use self::xfrm::Blocks;

const IPV4_BITS: u8 = 32;
/// The alias of a veth whose pod has ended.
const RETIRED: &str = "ended";
pub(crate) const ETHERNET_MTU: u32 = 1500;

/// A netlink socket in the network namespace in which it was opened.
#[derive(Debug)]
pub struct Netlink {
    socket: OwnedFd,
    /// This socket is for ioctls that look up interfaces by name.
    datagram: OwnedFd,
    sequence: u32,
}

impl Netlink {
    pub fn open() -> io::Result<Self> {
        // Protocol 0 is NETLINK_ROUTE.
        Self::with_protocol(None)
    }

    fn with_protocol(protocol: Option<rustix::net::Protocol>) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC;
        Ok(Self {
            socket: socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?,
            datagram: socket_with(AddressFamily::INET, SocketType::DGRAM, flags, None)?,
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
        self.create_link(name, &[Address(mac.into()), info(InfoKind::Bridge, None)])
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
        self.create_veth_with(name, bridge, peer_name, peer_namespace, ETHERNET_MTU, None)
    }

    pub(crate) fn create_veth_with(
        &mut self,
        name: &str,
        bridge: u32,
        peer_name: &str,
        peer_namespace: BorrowedFd<'_>,
        mtu: u32,
        peer_mac: Option<[u8; 6]>,
    ) -> io::Result<()> {
        let mut peer = LinkMessage::default();
        let namespace = NetNsFd(peer_namespace.as_raw_fd());
        peer.attributes = vec![IfName(peer_name.to_owned()), Mtu(mtu), namespace];
        peer.attributes
            .extend(peer_mac.map(|mac| Address(mac.into())));

        let data = InfoData::Veth(vec![InfoVeth::Peer(peer)]);
        let veth = info(InfoKind::Veth, Some(data));
        self.create_link(name, &[Controller(bridge), Mtu(mtu), veth])
    }

    fn create_link(&mut self, name: &str, attributes: &[LinkAttribute]) -> io::Result<()> {
        let mut request = request(libc::RTM_NEWLINK, CREATE, &link(0), attributes)?;
        request.emit(&[IfName(name.to_owned())])?;
        self.exchange(request)
    }

    fn set_link(&mut self, index: u32, attribute: LinkAttribute) -> io::Result<()> {
        self.exchange(request(libc::RTM_NEWLINK, 0, &link(index), &[attribute])?)
    }

    fn set_state(&mut self, index: u32, is_up: bool) -> io::Result<()> {
        let mut header = link(index);
        header.flags.set(LinkFlags::Up, is_up);
        header.change_mask = LinkFlags::Up;
        self.exchange(request::<LinkAttribute>(
            libc::RTM_NEWLINK,
            0,
            &header,
            &[],
        )?)
    }

    pub fn set_up(&mut self, index: u32) -> io::Result<()> {
        self.set_state(index, true)
    }

    /// Packets sent over the interface are then dropped silently.
    pub fn set_down(&mut self, index: u32) -> io::Result<()> {
        self.set_state(index, false)
    }

    /// Takes a pod's veth down for good. The kernel sets the alias first, so even the notification
    /// tells this from damage.
    pub(crate) fn retire(&mut self, port: u32) -> io::Result<()> {
        let mut header = link(port);
        header.change_mask = LinkFlags::Up;

        let alias = LinkAttribute::IfAlias(RETIRED.to_owned());
        self.exchange(request(libc::RTM_NEWLINK, 0, &header, &[alias])?)
    }

    pub(crate) fn set_bridge(&mut self, port: u32, bridge: u32) -> io::Result<()> {
        self.set_link(port, Controller(bridge))
    }

    /// Configures a pod's port of the bridge. An isolated one exchanges frames only with the node.
    pub(crate) fn set_up_port(&mut self, port: u32, is_isolated: bool) -> io::Result<()> {
        let mut header = link(port);
        header.interface_family = netlink_packet_route::AddressFamily::Bridge;

        let settings = LinkAttribute::ProtoInfoBridge(vec![
            // Lets it send packets back to where they came from. Otherwise, the module
            // `br_netfilter` drops what a pod sends to itself through a Service.
            InfoBridgePort::HairpinMode(true),
            // Pods cannot look for their neighbours, and reach them only through the node with its
            // rules.
            InfoBridgePort::MulticastFlood(false),
            InfoBridgePort::BroadcastFlood(false),
            InfoBridgePort::Isolated(is_isolated),
        ]);
        self.exchange(request(libc::RTM_SETLINK, 0, &header, &[settings])?)
    }

    pub(crate) fn set_mac(&mut self, index: u32, mac: [u8; 6]) -> io::Result<()> {
        self.set_link(index, Address(mac.into()))
    }

    pub fn delete_link(&mut self, index: u32) -> io::Result<()> {
        let request = request::<LinkAttribute>(libc::RTM_DELLINK, 0, &link(index), &[])?;
        self.exchange(request)
    }

    pub fn add_address(
        &mut self,
        index: u32,
        address: IpAddr,
        prefix_length: u8,
    ) -> io::Result<()> {
        self.exchange(address_request(SET_ADDRESS, index, address, prefix_length)?)
    }

    /// Adds an IPv4 address without a network, or renews its lifetime.
    pub(crate) fn add_host_address(
        &mut self,
        index: u32,
        address: IpAddr,
        lifetime: Duration,
    ) -> io::Result<()> {
        let mut times = AddressCacheInfo::default();
        times.ifa_valid = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
        times.ifa_preferred = times.ifa_valid;

        let mut request = address_request(SET_ADDRESS, index, address, IPV4_BITS)?;
        request.emit(&[AddressAttribute::CacheInfo(times)])?;
        self.exchange(request)
    }

    pub(crate) fn delete_host_address(&mut self, index: u32, address: IpAddr) -> io::Result<()> {
        let request = address_request((libc::RTM_DELADDR, 0), index, address, IPV4_BITS)?;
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
) -> io::Result<Encoder> {
    let mut header = AddressHeader::default();
    header.family = family(address).into();
    header.prefix_len = prefix_length;
    header.index = index;
    // Duplicate address detection would block an IPv6 address for a second.
    if address.is_ipv6() {
        header.flags = AddressHeaderFlags::NoDad;
    }

    let ends = [AddressAttribute::Local, AddressAttribute::Address].map(|end| end(address));
    request(kind, flags, &header, &ends)
}

fn request<A: Nla>(
    kind: u16,
    flags: i32,
    header: &dyn Emitable,
    attributes: &[A],
) -> io::Result<Encoder> {
    let mut request = Encoder::new(kind, flags);
    request.emit(header)?;
    request.emit(&attributes)?;
    Ok(request)
}

fn link(index: u32) -> LinkHeader {
    let mut header = LinkHeader::default();
    header.index = index;
    header
}

fn info(kind: InfoKind, data: Option<InfoData>) -> LinkAttribute {
    let mut info = vec![LinkInfo::Kind(kind)];
    info.extend(data.map(LinkInfo::Data));
    LinkAttribute::LinkInfo(info)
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
                // Both start with zero or a negated errno.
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
const SET_ADDRESS: (u16, i32) = (libc::RTM_NEWADDR, CREATE_OR_REPLACE);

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

    fn emit(&mut self, part: &dyn Emitable) -> io::Result<()> {
        part.emit(&mut self.bytes).map_err(io::Error::other)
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

/// A public key of WireGuard.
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

    #[test]
    fn a_link_is_read_despite_attributes_of_another_kernel() {
        let mut message = request(0, 0, &link(7), &[Controller(3)]).unwrap();
        for kind in [libc::IFLA_MAP, libc::IFLA_AF_SPEC, libc::IFLA_LINKINFO, 999] {
            message.attribute(kind, &[1]);
        }
        message.emit(&[IfName("eth0".to_owned())]).unwrap();

        let link = Link::parse(&message.finish(0)[16..]).unwrap();
        assert_eq!((link.index, &*link.name, link.bridge), (7, "eth0", Some(3)));
    }
}
