//! Addresses, routes and tunnels of the machine.

use std::io;
use std::net::IpAddr;

use kontiki_rules::network::{Family, Network};
use netlink_packet_core::{EmitWriter, Emitable, Nla};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::AddressHeader;
use netlink_packet_route::link::{
    InfoBridge, InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkHeader,
};
use netlink_packet_route::neighbour::NeighbourAttribute::{self, LinkLayerAddress, Vni};
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourHeader, NeighbourState};
use netlink_packet_route::route::RouteAttribute::{
    Destination, Gateway, Oif, PrefSource, Priority,
};
use netlink_packet_route::route::{
    RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};

use super::{
    CREATE, CREATE_OR_REPLACE, Encoder, Netlink, family, find, info, link, list, request, text,
};

/// Marks the agent's routes. Below 255, and unknown to `/etc/iproute2/rt_protos`.
pub(crate) const PROTOCOL: u8 = 107;

/// The size of a `struct ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
/// The size of a `struct ifaddrmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;
/// The size of a `struct rtmsg`.
const ROUTE_HEADER_BYTES: usize = 12;

/// An address of the machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnAddress {
    pub address: IpAddr,
    pub network: Network,
    pub interface: u32,
}

/// An interface of the machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Link {
    pub index: u32,
    pub name: String,
    pub is_up: bool,
    /// Whether it is down because its pod has ended.
    pub is_retired: bool,
    /// The bridge of which it is a port.
    pub bridge: Option<u32>,
    pub peer: Option<Peer>,
}

/// The other end of a veth, in another network namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Peer {
    pub namespace: u32,
    pub index: u32,
}

impl Link {
    /// Parses a `struct ifinfomsg` and its attributes.
    pub(crate) fn parse(message: &[u8]) -> Option<Self> {
        let (header, rest) = split_link(message)?;
        let value = |kind| find(rest, &[kind]).and_then(number);
        let peer = value(libc::IFLA_LINK_NETNSID).zip(value(libc::IFLA_LINK));
        Some(Self {
            index: header.index,
            name: text(find(rest, &[libc::IFLA_IFNAME])?),
            is_up: header.flags.contains(LinkFlags::Up),
            is_retired: find(rest, &[libc::IFLA_IFALIAS])
                .is_some_and(|it| text(it) == super::RETIRED),
            bridge: value(libc::IFLA_MASTER),
            peer: peer.map(|(namespace, index)| Peer { namespace, index }),
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    /// A neighbour on the link of this interface.
    Neighbour(IpAddr, u32),
    /// The other end of a tunnel, on this interface. Packets of the machine itself get the source
    /// address.
    Tunnel {
        end: Option<IpAddr>,
        interface: u32,
        source: IpAddr,
    },
}

/// A route of one agent, which it recognizes by the metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    pub destination: Network,
    pub metric: u32,
}

/// One end of a tunnel, as the other one sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tunnel {
    pub mac: [u8; 6],
    /// VXLAN's network identifier, of 24 bits.
    pub vni: u32,
}

impl Netlink {
    /// All IPv4 addresses of the machine.
    pub(crate) fn addresses(&mut self) -> io::Result<Vec<OwnAddress>> {
        let mut ipv4 = AddressHeader::default();
        ipv4.family = AddressFamily::Inet;

        self.collect(libc::RTM_GETADDR, &ipv4, |message| {
            let (header, rest) = split_address(message)?;
            let address = ip(find(rest, &[libc::IFA_LOCAL])?)?;
            Some(OwnAddress {
                address,
                network: Network::new(address, header.prefix_len)?,
                interface: header.index,
            })
        })
    }

    pub(crate) fn links(&mut self) -> io::Result<Vec<Link>> {
        self.collect(libc::RTM_GETLINK, &link(0), Link::parse)
    }

    /// The interface of the preferred IPv4 default route.
    pub(crate) fn default_interface(&mut self) -> io::Result<Option<u32>> {
        let mut ipv4 = RouteHeader::default();
        ipv4.address_family = AddressFamily::Inet;

        let defaults = self.collect(libc::RTM_GETROUTE, &ipv4, |message| {
            let (header, rest) = split_route(message)?;
            let value = |kind| find(rest, &[kind]).and_then(number);
            let is_default =
                header.destination_prefix_length == 0 && header.table == libc::RT_TABLE_MAIN;
            is_default.then_some((value(libc::RTA_PRIORITY), value(libc::RTA_OIF)?))
        })?;

        // An absent metric is 0, and `None` sorts first.
        let preferred = defaults.into_iter().min_by_key(|(metric, _)| *metric);
        Ok(preferred.map(|(_, interface)| interface))
    }

    /// Sends everything through a gateway on the link of an interface, even if no address shares a
    /// network with it.
    pub(crate) fn add_default_route(&mut self, interface: u32, gateway: IpAddr) -> io::Result<()> {
        // The kernel accepts a gateway only if it has a route to it.
        let host_bits = Family::of(gateway).bits();
        for (bits, scope, target) in [
            (host_bits, RouteScope::Link, Destination(gateway.into())),
            (0, RouteScope::Universe, Gateway(gateway.into())),
        ] {
            let mut message = unicast(gateway, bits, RouteProtocol::Boot);
            message.header.scope = scope;
            message.attributes = vec![target, Oif(interface)];
            self.change_route(libc::RTM_NEWROUTE, CREATE_OR_REPLACE, &message)?;
        }
        Ok(())
    }

    /// Adds the route that the kernel creates with an interface's address, if it has been deleted.
    pub(crate) fn restore_prefix_route(
        &mut self,
        interface: u32,
        network: Network,
    ) -> io::Result<()> {
        const IPV6_PREFIX_METRIC: u32 = 256;
        let metric = if network.first().is_ipv6() {
            IPV6_PREFIX_METRIC
        } else {
            0
        };
        let mut message = own_route(network, metric);
        message.attributes.push(Oif(interface));

        match self.change_route(libc::RTM_NEWROUTE, CREATE, &message) {
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(()),
            result => result,
        }
    }

    /// The longest packet that an interface sends.
    pub(crate) fn mtu(&mut self, interface: u32) -> io::Result<Option<u32>> {
        let mtu = self.link_attribute(interface, libc::IFLA_MTU)?;
        Ok(mtu.as_deref().and_then(number))
    }

    pub(crate) fn link_attribute(
        &mut self,
        interface: u32,
        kind: u16,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut values = self.collect(libc::RTM_GETLINK, &link(0), |message| {
            let (_, rest) = split_link(message).filter(|(header, _)| header.index == interface)?;
            find(rest, &[kind]).map(<[u8]>::to_vec)
        })?;
        Ok(values.pop())
    }

    /// The attributes that are special to the interface's kind.
    fn link_data(&mut self, interface: u32) -> io::Result<Vec<u8>> {
        let info = self.link_attribute(interface, libc::IFLA_LINKINFO)?;
        let data = find(info.as_deref().unwrap_or_default(), &[libc::IFLA_INFO_DATA]);
        Ok(data.unwrap_or_default().to_vec())
    }

    /// The routes with this metric that agents have made.
    pub(crate) fn routes(&mut self, metric: u32) -> io::Result<Vec<Route>> {
        self.collect(libc::RTM_GETROUTE, &RouteHeader::default(), |message| {
            let (header, rest) = split_route(message)?;
            let first = ip(find(rest, &[libc::RTA_DST])?)?;
            let is_own = u8::from(header.protocol) == PROTOCOL && has(rest, &Priority(metric));
            is_own.then_some(Route {
                destination: Network::new(first, header.destination_prefix_length)?,
                metric,
            })
        })
    }

    /// Replaces the route with the same destination and metric.
    pub(crate) fn set_route(&mut self, route: Route, via: Via) -> io::Result<()> {
        let mut message = own_route(route.destination, route.metric);
        let attributes = &mut message.attributes;
        match via {
            Via::Neighbour(address, interface) => {
                attributes.extend([Gateway(address.into()), Oif(interface)])
            }
            Via::Tunnel {
                end,
                interface,
                source,
            } => {
                attributes.extend([PrefSource(source.into()), Oif(interface)]);
                attributes.extend(end.map(|end| Gateway(end.into())));
                // No address of the interface shares a network with the other end.
                let is_on_link = end.is_some_and(|end| end.is_ipv4());
                message.header.flags.set(RouteFlags::OnLink, is_on_link);
            }
        }
        self.change_route(libc::RTM_NEWROUTE, CREATE_OR_REPLACE, &message)
    }

    pub(crate) fn delete_route(&mut self, route: Route) -> io::Result<()> {
        let message = own_route(route.destination, route.metric);
        self.change_route(libc::RTM_DELROUTE, 0, &message)
    }

    fn change_route(&mut self, kind: u16, flags: i32, route: &RouteMessage) -> io::Result<()> {
        self.exchange(request(kind, flags, &route.header, &route.attributes)?)
    }

    /// Creates an interface that wraps packets. Fails with `EEXIST` if the machine has one with
    /// this name or identifier. `source` is IPv4.
    pub(crate) fn create_vxlan(
        &mut self,
        name: &str,
        own: Tunnel,
        source: Option<IpAddr>,
        port: u16,
    ) -> io::Result<()> {
        let mut data = vec![
            InfoVxlan::Id(own.vni),
            InfoVxlan::Learning(false),
            InfoVxlan::Port(port),
        ];
        if let Some(IpAddr::V4(source)) = source {
            data.push(InfoVxlan::Local(source));
        }

        let vxlan = info(InfoKind::Vxlan, Some(InfoData::Vxlan(data)));
        self.create_link(name, &[LinkAttribute::Address(own.mac.into()), vxlan])
    }

    /// Whether the interface exists, and is as [`create_vxlan`](Self::create_vxlan) would make it.
    pub(crate) fn has_vxlan(
        &mut self,
        name: &str,
        own: Tunnel,
        source: Option<IpAddr>,
        port: u16,
    ) -> io::Result<bool> {
        let Some(interface) = self.index(name)? else {
            return Ok(false);
        };
        let mac = self.link_attribute(interface, libc::IFLA_ADDRESS)?;
        let data = self.link_data(interface)?;
        let local = find(&data, &[InfoVxlan::Local([0; 4].into()).kind_bare()]);

        Ok(mac.is_some_and(|mac| mac == own.mac)
            && has(&data, &InfoVxlan::Id(own.vni))
            && has(&data, &InfoVxlan::Port(port))
            && local.and_then(ip) == source)
    }

    /// With `is_on`, `br_netfilter` sees both families on this bridge, whatever its sysctls say.
    pub(crate) fn filter_bridge(&mut self, bridge: u32, is_on: bool) -> io::Result<()> {
        let both = |is_on| {
            [
                InfoBridge::NfCallIpTables(is_on),
                InfoBridge::NfCallIp6Tables(is_on),
            ]
        };
        // Each write causes a notification, and thus another repair.
        let data = self.link_data(bridge)?;
        if !both(!is_on).iter().any(|wrong| has(&data, wrong)) {
            return Ok(());
        }

        let data = InfoData::Bridge(both(is_on).into());
        self.set_link(bridge, info(InfoKind::Bridge, Some(data)))
    }

    pub(crate) fn set_mtu(&mut self, interface: u32, mtu: u32) -> io::Result<()> {
        self.set_link(interface, LinkAttribute::Mtu(mtu))
    }

    /// Adds a permanent entry, which no packet can change.
    pub(crate) fn set_neighbour(
        &mut self,
        interface: u32,
        address: IpAddr,
        mac: [u8; 6],
    ) -> io::Result<()> {
        let header = neighbour(family(address).into(), interface);
        let address = NeighbourAttribute::Destination(address.into());
        let entry = [address, LinkLayerAddress(mac.into())];
        let request = request(libc::RTM_NEWNEIGH, CREATE_OR_REPLACE, &header, &entry)?;
        self.exchange(request)
    }

    /// Succeeds if there is no such entry.
    pub(crate) fn delete_neighbour(&mut self, interface: u32, address: IpAddr) -> io::Result<()> {
        let header = neighbour(family(address).into(), interface);
        let address = NeighbourAttribute::Destination(address.into());
        match self.exchange(request(libc::RTM_DELNEIGH, 0, &header, &[address])?) {
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
            result => result,
        }
    }

    /// Sends the frames for the other end on a VXLAN interface to the machine with this address.
    pub(crate) fn set_tunnel(
        &mut self,
        interface: u32,
        other: Tunnel,
        machine: IpAddr,
    ) -> io::Result<()> {
        let header = neighbour(AddressFamily::Bridge, interface);
        let machine = NeighbourAttribute::Destination(machine.into());
        let entry = [LinkLayerAddress(other.mac.into()), machine, Vni(other.vni)];
        let request = request(libc::RTM_NEWNEIGH, CREATE_OR_REPLACE, &header, &entry)?;
        self.exchange(request)
    }

    pub(crate) fn delete_tunnel(
        &mut self,
        interface: u32,
        end: IpAddr,
        other: Tunnel,
    ) -> io::Result<()> {
        let mut delete = |family, key: NeighbourAttribute| {
            let header = neighbour(family, interface);
            self.exchange(request(libc::RTM_DELNEIGH, 0, &header, &[key])?)
        };
        let end = NeighbourAttribute::Destination(end.into());

        delete(AddressFamily::Bridge, LinkLayerAddress(other.mac.into()))?;
        delete(AddressFamily::Inet, end)
    }

    /// Dumps all objects of a kind, and keeps what `pick` makes of them.
    fn collect<T>(
        &mut self,
        kind: u16,
        header: &dyn Emitable,
        pick: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut request = dump(kind);
        request.emit(header)?;

        let mut found = Vec::new();
        self.list(request, |message| found.extend(pick(message)))?;
        Ok(found)
    }

    pub(crate) fn list(&mut self, request: Encoder, each: impl FnMut(&[u8])) -> io::Result<()> {
        self.sequence += 1;
        list(&self.socket, &request.finish(self.sequence), each)
    }
}

pub(crate) fn dump(kind: u16) -> Encoder {
    Encoder::unacknowledged(kind, libc::NLM_F_DUMP)
}

/// A message with the attributes that identify the route.
fn own_route(to: Network, metric: u32) -> RouteMessage {
    let mut message = unicast(to.first(), to.prefix_length(), PROTOCOL.into());
    message.attributes = vec![Destination(to.first().into()), Priority(metric)];
    message
}

fn unicast(family_of: IpAddr, prefix_length: u8, protocol: RouteProtocol) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(family_of).into();
    message.header.destination_prefix_length = prefix_length;
    message.header.table = libc::RT_TABLE_MAIN;
    message.header.protocol = protocol;
    message.header.kind = RouteType::Unicast;
    message
}

fn neighbour(family: AddressFamily, interface: u32) -> NeighbourHeader {
    let mut header = NeighbourHeader::default();
    header.family = family;
    header.ifindex = interface;
    header.state = NeighbourState::Permanent;
    header
        .flags
        .set(NeighbourFlags::Own, family == AddressFamily::Bridge);
    header
}

/// The header of a message, and its attributes.
pub(crate) fn split_link(message: &[u8]) -> Option<(LinkHeader, &[u8])> {
    let (header, attributes) = message.split_at_checked(LINK_HEADER_BYTES)?;
    Some((LinkHeader::parse(header).ok()?, attributes))
}

pub(crate) fn split_address(message: &[u8]) -> Option<(AddressHeader, &[u8])> {
    let (header, attributes) = message.split_at_checked(ADDRESS_HEADER_BYTES)?;
    Some((AddressHeader::parse(header).ok()?, attributes))
}

pub(crate) fn split_route(message: &[u8]) -> Option<(RouteHeader, &[u8])> {
    let (header, attributes) = message.split_at_checked(ROUTE_HEADER_BYTES)?;
    Some((RouteHeader::parse(header).ok()?, attributes))
}

fn has(attributes: &[u8], wanted: &impl Nla) -> bool {
    let mut value = Vec::new();
    wanted.emit_value(&mut EmitWriter::new(&mut value)).is_ok()
        && find(attributes, &[wanted.kind_bare()]) == Some(&value[..])
}

pub(crate) fn ip(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

pub(super) fn number(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.try_into().ok()?))
}
