//! The kernel's routes to the pods of other nodes.
//!
//! The kernel is the only record of them: they carry the agent's metric, so the next agent
//! recognizes them, and keeps those that are still right. VXLAN needs no exchange of identifiers,
//! because they follow from the range of a node's pods.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use kontiki_rules::network::{Network, Networks, octets};

use super::table::{Hop, OwnNode, Routes};
use crate::config::Mode;
use crate::runtime::network::boundary_rules::{self, Boundary};
use crate::runtime::network::netlink::{
    ETHERNET_MTU, Netlink, PublicKey, Route, Tunnel, Via, WireGuard,
};
use crate::runtime::network::sysctls;
use crate::runtime::network::tunnels::{
    VXLAN_PORT, WIREGUARD_PORT, device_name, metric, remove_route, wireguard_name,
};

/// What VXLAN adds to a packet: Ethernet, IPv4, UDP and its own header.
const VXLAN_OVERHEAD: u32 = 50;
/// IPv4, UDP, its own header and the authentication tag.
const WIREGUARD_OVERHEAD: u32 = 60;
/// The least with which an interface has IPv6.
const IPV6_MTU_MIN: u32 = 1280;

/// The machine's addresses, each with the network and the interface of its link.
#[derive(Debug, Clone, Default)]
pub struct Links(Vec<(IpAddr, Network, u32)>);

impl Links {
    /// # Errors
    /// If the kernel does not answer.
    pub fn read() -> io::Result<Self> {
        let addresses = Netlink::open()?.addresses()?;
        Ok(Self(
            addresses
                .into_iter()
                .map(|own| (own.address, own.network, own.interface))
                .collect(),
        ))
    }

    pub fn addresses(&self) -> BTreeSet<IpAddr> {
        self.0.iter().map(|(address, ..)| *address).collect()
    }

    /// The network of the link on which the machine has this address.
    pub fn network_of(&self, address: IpAddr) -> Option<Network> {
        self.0
            .iter()
            .find(|(own, ..)| *own == address)
            .map(|(_, network, _)| *network)
    }

    fn interface_of(&self, address: IpAddr) -> Option<u32> {
        self.0
            .iter()
            .find(|(own, ..)| *own == address)
            .map(|(.., interface)| *interface)
    }
}

/// One agent's routes, tunnels and the rules at the boundary of the pod network.
#[derive(Debug)]
pub struct PodRoutes {
    bridge: String,
    /// What the kernel has. `None` if that is not certain.
    boundary: Option<Boundary>,
    /// What this agent has written.
    hops: BTreeMap<Network, Hop>,
}

impl PodRoutes {
    /// Does not change anything yet: what an earlier agent has written stays until
    /// [`replace`](Self::replace).
    pub fn new(bridge: &str) -> Self {
        Self {
            bridge: bridge.to_owned(),
            boundary: None,
            hops: BTreeMap::new(),
        }
    }

    /// Makes the next [`replace`](Self::replace) write the boundary rules, which another program
    /// has changed.
    pub(crate) fn forget_rules(&mut self) {
        self.boundary = None;
    }

    /// The node's public key. Creates the WireGuard interface if it is missing.
    ///
    /// # Errors
    /// If the kernel has no WireGuard, or another program has the port.
    pub fn wireguard_key(&self) -> io::Result<PublicKey> {
        Ok(WireGuard::open(&wireguard_name(&self.bridge), WIREGUARD_PORT)?.key)
    }

    /// Changes only what differs, also if another program has removed it. Connections to other
    /// nodes continue. What concerns a single node, which may have claimed an impossible address,
    /// is only logged.
    ///
    /// # Errors
    /// If this machine cannot reach others.
    pub fn replace(&mut self, own: &OwnNode, wanted: &Routes) -> io::Result<()> {
        let machines = wanted.hops.values().filter_map(|hop| match hop {
            Hop::Tunnel(machine, _) => Some(*machine),
            Hop::Direct(_) | Hop::Encrypted(..) => None,
        });
        let boundary = Boundary {
            own: own.node.pods,
            pods: wanted.pods.clone(),
            machines: machines.collect(),
        };

        self.boundary = match self.boundary.take() {
            Some(old) if old == boundary => Some(old),
            _ => match boundary_rules::replace(&self.bridge, &boundary) {
                Ok(()) => Some(boundary),
                Err(error) => {
                    tracing::warn!(%error, "cannot write the rules at the boundary of the pod network, retrying");
                    None
                }
            },
        };
        self.route(own, wanted)
    }

    fn route(&mut self, own: &OwnNode, wanted: &Routes) -> io::Result<()> {
        let old = std::mem::take(&mut self.hops);
        let mut netlink = Netlink::open()?;
        let links = Links::read()?;

        let uses_tunnels = wanted
            .hops
            .values()
            .any(|hop| matches!(hop, Hop::Tunnel(..)));
        let device = if uses_tunnels {
            self.open_device(&mut netlink, own, &links)
                .map_err(failed("cannot create a VXLAN interface"))
        } else {
            self.remove_device(&mut netlink).map(|()| None)
        };
        // The error is returned at the end, so that the other routes are still written.
        let interface = *device.as_ref().unwrap_or(&None);

        let wireguard = own
            .node
            .key
            .map(|_| self.open_wireguard(&mut netlink, own, &links, wanted));
        let mut wireguard = wireguard
            .transpose()
            .map_err(failed("cannot configure WireGuard"))?;

        let existing: BTreeSet<Network> = netlink
            .routes(metric(&self.bridge))?
            .into_iter()
            .map(|route| route.destination)
            .collect();
        for gone in existing
            .iter()
            .filter(|range| !wanted.hops.contains_key(range))
        {
            self.remove_route(&mut netlink, *gone, interface)?;
        }

        for (range, hop) in &wanted.hops {
            let is_written = old.get(range) == Some(hop) && existing.contains(range);
            let written = if is_written {
                Ok(())
            } else {
                self.add(
                    &mut netlink,
                    own,
                    (*range, *hop),
                    &links,
                    (interface, wireguard.as_mut()),
                )
            };
            match written {
                Ok(()) => drop(self.hops.insert(*range, *hop)),
                Err(error) => {
                    tracing::warn!(%error, %range, ?hop, "cannot reach the pods of a node, retrying")
                }
            }
        }
        device.map(drop)
    }

    fn add(
        &self,
        netlink: &mut Netlink,
        own: &OwnNode,
        (range, hop): (Network, Hop),
        links: &Links,
        (tunnels, wireguard): (Option<u32>, Option<&mut WireGuard>),
    ) -> io::Result<()> {
        let own_range = own
            .node
            .pods
            .iter()
            .find(|own| own.family() == range.family());
        let source = own_range
            .ok_or_else(|| io::Error::other("this node has no IPv6 range"))?
            .gateway();

        let via = match hop {
            Hop::Direct(machine) => {
                let missing = || {
                    io::Error::other(format!("no interface has the address {}", own.node.address))
                };
                Via::Neighbour(
                    machine,
                    links.interface_of(own.node.address).ok_or_else(missing)?,
                )
            }
            Hop::Encrypted(machine, key) => {
                let wireguard =
                    wireguard.ok_or_else(|| io::Error::other("there is no WireGuard interface"))?;
                wireguard.add_range(&key, (machine, WIREGUARD_PORT).into(), range)?;
                Via::Tunnel {
                    end: None,
                    interface: wireguard.interface,
                    source,
                }
            }
            Hop::Tunnel(machine, ipv4) => {
                let interface =
                    tunnels.ok_or_else(|| io::Error::other("there is no VXLAN interface"))?;
                let other = Tunnel::to(ipv4);
                let end = if range == ipv4 {
                    range.gateway()
                } else {
                    other.link_local()
                };
                netlink.set_neighbour(interface, end, other.mac)?;
                netlink.set_tunnel(interface, other, machine)?;
                Via::Tunnel {
                    end: Some(end),
                    interface,
                    source,
                }
            }
        };

        netlink.set_route(
            Route {
                destination: range,
                metric: metric(&self.bridge),
            },
            via,
        )
    }

    fn remove_route(
        &self,
        netlink: &mut Netlink,
        range: Network,
        tunnels: Option<u32>,
    ) -> io::Result<()> {
        if range.first().is_ipv4()
            && let Some(interface) = tunnels
        {
            // Fails if this node was a neighbour.
            let _ = netlink.delete_tunnel(interface, range.gateway(), Tunnel::to(range));
        }
        remove_route(netlink, &self.bridge, range)
    }

    /// The interface for tunnels. Keeps that of an earlier agent.
    fn open_device(
        &self,
        netlink: &mut Netlink,
        own: &OwnNode,
        links: &Links,
    ) -> io::Result<Option<u32>> {
        let name = device_name(&self.bridge);
        let carrier = links.interface_of(own.node.address);
        // Behind address translation, the machine does not have the address that others see.
        let source = carrier.map(|_| own.node.address);
        let tunnel = Tunnel::to(own.node.pods.ipv4);

        if !netlink.has_vxlan(&name, tunnel, source, VXLAN_PORT)? {
            self.remove_device(netlink)?;
            netlink.create_vxlan(&name, tunnel, source, VXLAN_PORT)?;
        }
        set_up_device(netlink, &name, VXLAN_OVERHEAD, own, links).map(Some)
    }

    /// Opens WireGuard's link, and removes the peers that are gone.
    fn open_wireguard(
        &self,
        netlink: &mut Netlink,
        own: &OwnNode,
        links: &Links,
        wanted: &Routes,
    ) -> io::Result<WireGuard> {
        let name = wireguard_name(&self.bridge);
        let mut wireguard = WireGuard::open(&name, WIREGUARD_PORT)?;
        if own.node.key != Some(wireguard.key) {
            return Err(io::Error::other(format!(
                "{name} has lost its key: restart the agent"
            )));
        }
        set_up_device(netlink, &name, WIREGUARD_OVERHEAD, own, links)?;

        let keys = wanted.hops.values().filter_map(|hop| match hop {
            Hop::Encrypted(_, key) => Some(*key),
            Hop::Direct(_) | Hop::Tunnel(..) => None,
        });
        (&wireguard.peers - &keys.collect())
            .iter()
            .try_for_each(|gone| wireguard.remove_peer(gone))?;
        Ok(wireguard)
    }

    fn remove_device(&self, netlink: &mut Netlink) -> io::Result<()> {
        match netlink.index(&device_name(&self.bridge))? {
            Some(interface) => netlink.delete_link(interface),
            None => Ok(()),
        }
    }
}

impl Tunnel {
    /// The end at the node with this range. Several agents of one machine have different ends.
    pub(crate) fn to(range: Network) -> Self {
        let [a, b, c, d] = *octets(range.first())
            .first_chunk()
            .expect("invariant: an address has four bytes");
        Self {
            mac: [0x02, 0x6b, a, b, c, d],
            vni: u32::from_be_bytes([0, a, b, c]),
        }
    }

    /// Stands for this end in IPv6 routes.
    fn link_local(self) -> IpAddr {
        Ipv6Addr::from_bits(0xfe80 << 112 | u128::from(self.vni)).into()
    }
}

/// Brings up the interface of a tunnel, and returns its index.
fn set_up_device(
    netlink: &mut Netlink,
    name: &str,
    overhead: u32,
    own: &OwnNode,
    links: &Links,
) -> io::Result<u32> {
    let interface = netlink
        .index(name)?
        .ok_or_else(|| io::Error::other("it disappeared"))?;

    let carrier = links.interface_of(own.node.address);
    let carried = carrier
        .map(|carrier| netlink.mtu(carrier))
        .transpose()?
        .flatten()
        .unwrap_or(ETHERNET_MTU);
    netlink.set_mtu(interface, carried.saturating_sub(overhead))?;
    sysctls::configure_tunnel(name)?;
    netlink.set_up(interface)?;

    // Otherwise, connections that this node forwards would come from an address that leads past the
    // tunnel.
    for range in own.node.pods.iter() {
        netlink.add_address(interface, range.gateway(), range.family().bits())?;
    }
    Ok(interface)
}

pub(crate) fn repair_sysctls(bridge: &str) -> io::Result<()> {
    [device_name(bridge), wireguard_name(bridge)]
        .iter()
        .try_for_each(|name| sysctls::configure_tunnel(name))
}

/// The MTU with which packets of pods fit the uplinks of the machine with this address, also inside
/// a tunnel. Path MTU discovery is no substitute: many networks drop its ICMP messages.
pub(crate) fn pod_mtu(mode: Mode, address: IpAddr, pods: Networks) -> io::Result<u32> {
    let mut netlink = Netlink::open()?;
    let overhead = match mode {
        Mode::Auto | Mode::WireGuard => WIREGUARD_OVERHEAD,
        Mode::Vxlan => VXLAN_OVERHEAD,
        Mode::Routes | Mode::None | Mode::Cni => 0,
    };

    let to_world = netlink.default_interface()?;
    // Behind address translation, no interface has the address.
    let carrier = Links::read()?.interface_of(address).or(to_world);
    let to_nodes = if address.is_loopback() { None } else { carrier };

    let mut limits = Vec::new();
    for (interface, overhead) in [(to_world, 0), (to_nodes, overhead)] {
        let Some(interface) = interface else { continue };
        limits.extend(
            netlink
                .mtu(interface)?
                .map(|mtu| mtu.saturating_sub(overhead)),
        );
    }

    let mtu = limits.into_iter().min().unwrap_or(ETHERNET_MTU);
    Ok(if pods.ipv6.is_some() {
        mtu.max(IPV6_MTU_MIN)
    } else {
        mtu
    })
}

fn failed(what: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{what}: {error}"))
}
