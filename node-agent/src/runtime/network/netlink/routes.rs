//! Addresses, routes and tunnels of the machine.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use kontiki_rules::network::{Network, octets};

use super::{
    CREATE, CREATE_OR_REPLACE, Encoder, IFLA_INFO_DATA, IFLA_INFO_KIND, Netlink, attributes, code,
    find, list, text,
};

/// Marks the agent's routes. Below 255, and unknown to `/etc/iproute2/rt_protos`.
pub(crate) const PROTOCOL: u8 = 107;

// From linux/if_link.h.
const VXLAN_ID: u16 = 1;
const VXLAN_LOCAL: u16 = 4;
const VXLAN_LEARNING: u16 = 7;
const VXLAN_PORT: u16 = 15;

/// `RTNH_F_ONLINK` of linux/rtnetlink.h.
const ON_LINK: u32 = 4;

// From linux/neighbour.h.
const NEIGHBOUR_ADDRESS: u16 = 1;
const NEIGHBOUR_MAC: u16 = 2;
const NEIGHBOUR_VNI: u16 = 7;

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
    /// The bridge of which it is a port.
    pub bridge: Option<u32>,
}

impl Link {
    /// Parses a `struct ifinfomsg` and its attributes.
    pub(crate) fn parse(message: &[u8]) -> Option<Self> {
        let (header, rest) = message.split_first_chunk::<16>()?;
        Some(Self {
            index: number(&header[4..8])?,
            name: text(find(rest, &[libc::IFLA_IFNAME])?),
            is_up: number(&header[8..12])? & libc::IFF_UP.cast_unsigned() != 0,
            bridge: find(rest, &[libc::IFLA_MASTER]).and_then(number),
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
        let mut request = dump(libc::RTM_GETADDR);
        request.raw(&[family(libc::AF_INET), 0, 0, 0, 0, 0, 0, 0]);

        let mut found = Vec::new();
        self.list(request, |message| {
            let Some((header, rest)) = message.split_first_chunk::<8>() else {
                return;
            };
            let [_, prefix_length, _, _, interface @ ..] = *header;
            let address = attributes(rest)
                .find(|(kind, _)| *kind == libc::IFA_LOCAL)
                .and_then(|(_, value)| ip(value));
            found.extend(address.and_then(|address| {
                let network = Network::new(address, prefix_length)?;
                Some(OwnAddress {
                    address,
                    network,
                    interface: u32::from_ne_bytes(interface),
                })
            }));
        })?;
        Ok(found)
    }

    pub(crate) fn links(&mut self) -> io::Result<Vec<Link>> {
        let mut request = dump(libc::RTM_GETLINK);
        request.raw(&[0; 16]);
        let mut found = Vec::new();
        self.list(request, |message| found.extend(Link::parse(message)))?;
        Ok(found)
    }

    /// The interface of the preferred IPv4 default route.
    pub(crate) fn default_interface(&mut self) -> io::Result<Option<u32>> {
        let mut request = dump(libc::RTM_GETROUTE);
        request.raw(&[family(libc::AF_INET), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);

        let mut by_metric = BTreeMap::new();
        self.list(request, |message| {
            let Some((header, rest)) = message.split_first_chunk::<12>() else {
                return;
            };
            let prefix_length = header[1];
            let table = header[4];
            let value = |kind| find(rest, &[kind]).and_then(number);
            if prefix_length == 0
                && table == libc::RT_TABLE_MAIN
                && let Some(interface) = value(libc::RTA_OIF)
            {
                // An absent metric is 0, and `None` sorts first.
                by_metric
                    .entry(value(libc::RTA_PRIORITY))
                    .or_insert(interface);
            }
        })?;
        Ok(by_metric.into_values().next())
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
        let mut request = encode(
            libc::RTM_NEWROUTE,
            CREATE,
            Route {
                destination: network,
                metric,
            },
            false,
        );

        request.attribute(libc::RTA_OIF, &interface.to_ne_bytes());
        match self.exchange(request) {
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(()),
            result => result,
        }
    }

    /// The longest packet that an interface sends.
    pub(crate) fn mtu(&mut self, interface: u32) -> io::Result<Option<u32>> {
        Ok(self
            .link_attribute(interface, libc::IFLA_MTU)?
            .as_deref()
            .and_then(number))
    }

    pub(crate) fn link_attribute(
        &mut self,
        interface: u32,
        kind: u16,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut request = dump(libc::RTM_GETLINK);
        request.raw(&[0; 16]);

        let mut value = None;
        self.list(request, |message| {
            let Some((header, rest)) = message.split_first_chunk::<16>() else {
                return;
            };
            if header[4..8] == interface.to_ne_bytes() {
                value = find(rest, &[kind]).map(<[u8]>::to_vec);
            }
        })?;
        Ok(value)
    }

    /// The routes with this metric that agents have made.
    pub(crate) fn routes(&mut self, metric: u32) -> io::Result<Vec<Route>> {
        let mut request = dump(libc::RTM_GETROUTE);
        request.raw(&[0; 12]);

        let mut found = Vec::new();
        self.list(request, |message| {
            let Some((header, rest)) = message.split_first_chunk::<12>() else {
                return;
            };
            let prefix_length = header[1];
            let protocol = header[5];
            let values: BTreeMap<u16, &[u8]> = attributes(rest).collect();
            let value = |kind: u16| values.get(&kind).copied();
            if protocol == PROTOCOL && value(libc::RTA_PRIORITY).and_then(number) == Some(metric) {
                let destination = value(libc::RTA_DST)
                    .and_then(ip)
                    .and_then(|first| Network::new(first, prefix_length));
                found.extend(destination.map(|destination| Route {
                    destination,
                    metric,
                }));
            }
        })?;
        Ok(found)
    }

    /// Replaces the route with the same destination and metric.
    pub(crate) fn set_route(&mut self, route: Route, via: Via) -> io::Result<()> {
        let mut request = encode(
            libc::RTM_NEWROUTE,
            CREATE_OR_REPLACE,
            route,
            matches!(
                via,
                Via::Tunnel {
                    end: Some(IpAddr::V4(_)),
                    ..
                }
            ),
        );

        let (gateway, interface) = match via {
            Via::Neighbour(address, interface) => (Some(address), interface),
            Via::Tunnel {
                end,
                interface,
                source,
            } => {
                request.attribute(libc::RTA_PREFSRC, &octets(source));
                (end, interface)
            }
        };
        gateway.inspect(|gateway| request.attribute(libc::RTA_GATEWAY, &octets(*gateway)));
        request.attribute(libc::RTA_OIF, &interface.to_ne_bytes());
        self.exchange(request)
    }

    pub(crate) fn delete_route(&mut self, route: Route) -> io::Result<()> {
        self.exchange(encode(libc::RTM_DELROUTE, 0, route, false))
    }

    /// Creates an interface that wraps packets. Fails with `EEXIST` if the machine has one with
    /// this name or identifier.
    pub(crate) fn create_vxlan(
        &mut self,
        name: &str,
        own: Tunnel,
        source: Option<IpAddr>,
        port: u16,
    ) -> io::Result<()> {
        let mut request = Encoder::link(libc::RTM_NEWLINK, CREATE, 0, 0, 0);
        request.string(libc::IFLA_IFNAME, name);
        request.attribute(libc::IFLA_ADDRESS, &own.mac);
        request.nested(libc::IFLA_LINKINFO, |info| {
            info.string(IFLA_INFO_KIND, "vxlan");
            info.nested(IFLA_INFO_DATA, |data| {
                data.attribute(VXLAN_ID, &own.vni.to_ne_bytes());
                if let Some(source) = source {
                    data.attribute(VXLAN_LOCAL, &octets(source));
                }
                data.attribute(VXLAN_LEARNING, &[0]);
                data.attribute(VXLAN_PORT, &port.to_be_bytes());
            });
        });
        self.exchange(request)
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
        let mut request = dump(libc::RTM_GETLINK);
        request.raw(&[0; 16]);

        let mut is_same = false;
        self.list(request, |message| {
            let Some((header, rest)) = message.split_first_chunk::<16>() else {
                return;
            };
            let inner = |bytes, wanted| find(bytes, &[wanted]);
            let data = find(rest, &[libc::IFLA_LINKINFO, IFLA_INFO_DATA]);
            if header[4..8] == interface.to_ne_bytes()
                && let Some(data) = data
            {
                let is_mac = inner(rest, libc::IFLA_ADDRESS) == Some(&own.mac);
                let is_ours = inner(data, VXLAN_ID).and_then(number) == Some(own.vni);
                let is_port = inner(data, VXLAN_PORT) == Some(&port.to_be_bytes());
                is_same =
                    is_mac && is_ours && is_port && inner(data, VXLAN_LOCAL).and_then(ip) == source;
            }
        })?;
        Ok(is_same)
    }

    pub(crate) fn set_mtu(&mut self, interface: u32, mtu: u32) -> io::Result<()> {
        let mut request = Encoder::link(libc::RTM_NEWLINK, 0, interface, 0, 0);
        request.attribute(libc::IFLA_MTU, &mtu.to_ne_bytes());
        self.exchange(request)
    }

    /// Adds a permanent entry, which no packet can change.
    pub(crate) fn set_neighbour(
        &mut self,
        interface: u32,
        address: IpAddr,
        mac: [u8; 6],
    ) -> io::Result<()> {
        let mut request = neighbour(
            libc::RTM_NEWNEIGH,
            CREATE_OR_REPLACE,
            super::family(address).into(),
            interface,
        );
        request.attribute(NEIGHBOUR_ADDRESS, &octets(address));
        request.attribute(NEIGHBOUR_MAC, &mac);
        self.exchange(request)
    }

    /// Sends the frames for the other end on a VXLAN interface to the machine with this address.
    pub(crate) fn set_tunnel(
        &mut self,
        interface: u32,
        other: Tunnel,
        machine: IpAddr,
    ) -> io::Result<()> {
        let mut forwarding = neighbour(
            libc::RTM_NEWNEIGH,
            CREATE_OR_REPLACE,
            libc::AF_BRIDGE,
            interface,
        );
        forwarding.attribute(NEIGHBOUR_MAC, &other.mac);
        forwarding.attribute(NEIGHBOUR_ADDRESS, &octets(machine));
        forwarding.attribute(NEIGHBOUR_VNI, &other.vni.to_ne_bytes());
        self.exchange(forwarding)
    }

    pub(crate) fn delete_tunnel(
        &mut self,
        interface: u32,
        end: IpAddr,
        other: Tunnel,
    ) -> io::Result<()> {
        let mut forwarding = neighbour(libc::RTM_DELNEIGH, 0, libc::AF_BRIDGE, interface);
        forwarding.attribute(NEIGHBOUR_MAC, &other.mac);
        self.exchange(forwarding)?;

        let mut neighbour = neighbour(libc::RTM_DELNEIGH, 0, libc::AF_INET, interface);
        neighbour.attribute(NEIGHBOUR_ADDRESS, &octets(end));
        self.exchange(neighbour)
    }

    pub(crate) fn list(&mut self, request: Encoder, each: impl FnMut(&[u8])) -> io::Result<()> {
        self.sequence += 1;
        list(&self.socket, &request.finish(self.sequence), each)
    }
}

pub(crate) fn dump(kind: u16) -> Encoder {
    Encoder::unacknowledged(kind, libc::NLM_F_DUMP)
}

/// A `struct rtmsg` with the attributes that identify the route.
fn encode(kind: u16, flags: i32, route: Route, is_tunnel: bool) -> Encoder {
    let Route {
        destination,
        metric,
    } = route;
    let mut request = Encoder::new(kind, flags);
    let table = libc::RT_TABLE_MAIN;
    let scope = libc::RT_SCOPE_UNIVERSE;
    request.raw(&[
        code(destination.family()),
        destination.prefix_length(),
        0,
        0,
        table,
        PROTOCOL,
        scope,
        libc::RTN_UNICAST,
    ]);

    // No address of the interface shares a network with the other end.
    let flags = if is_tunnel { ON_LINK } else { 0 };
    request.raw(&flags.to_ne_bytes());
    request.attribute(libc::RTA_DST, &octets(destination.first()));
    request.attribute(libc::RTA_PRIORITY, &metric.to_ne_bytes());
    request
}

/// A `struct ndmsg` for a permanent entry.
fn neighbour(kind: u16, flags: i32, of: i32, interface: u32) -> Encoder {
    let own = if of == libc::AF_BRIDGE {
        libc::NTF_SELF
    } else {
        0
    };
    let mut request = Encoder::new(kind, flags);
    request.raw(&[family(of), 0, 0, 0]);
    request.raw(&interface.to_ne_bytes());
    request.raw(&libc::NUD_PERMANENT.to_ne_bytes());
    request.raw(&[own, 0]);
    request
}

fn family(family: i32) -> u8 {
    family.to_le_bytes()[0]
}

pub(crate) fn ip(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

fn number(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.try_into().ok()?))
}
