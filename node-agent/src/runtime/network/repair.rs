//! Restores what other programs have changed of the bridge, its ports, sysctls and boundary rules.
//!
//! All of it is idempotent, and does nothing before the network is set up.

use std::io;
use std::sync::atomic::Ordering;

use kontiki_rules::network::Networks;

use super::netlink::Link;
use super::{
    Netlink, NodeNetwork, boundary_rules, is_port, make_bridge, stable_mac, sysctls, unless_gone,
};

impl NodeNetwork {
    fn networks(&self) -> Option<Networks> {
        // `None` until `set_up` has succeeded.
        self.gateway()?;
        Some(self.networks_of_bridge(*self.ranges.get()?))
    }

    /// Pods keep their interfaces and connections, even if the bridge was deleted.
    pub(crate) fn repair_links(&self) -> io::Result<()> {
        let Some(networks) = self.networks() else {
            return Ok(());
        };
        let bridge = make_bridge(&self.bridge, networks)?;
        let mut netlink = Netlink::open()?;
        let is_isolated = sysctls::ports_need_isolation();
        let is_outdated = self.is_isolation_outdated();

        let repairing = self.repairing.lock();
        let needs_repair = |port: &Link| is_outdated || !port.is_up || port.bridge != Some(bridge);
        for port in self
            .own_ports(&mut netlink, bridge)?
            .into_iter()
            .filter(needs_repair)
        {
            unless_gone(attach(&mut netlink, port.index, bridge, is_isolated))?;
        }
        drop(repairing);
        *self.are_ports_isolated.lock() = Some(is_isolated);

        // The kernel forgets even permanent neighbours when their interface goes down.
        let offsets: Vec<_> = self
            .ipam
            .lock()
            .iter()
            .flat_map(|ipam| ipam.offsets_in_use())
            .collect();
        for address in offsets
            .into_iter()
            .filter_map(|offset| Some(networks.ipv6?.nth(offset)))
        {
            netlink.set_neighbour(bridge, address, stable_mac(&address.to_string()))?;
        }
        self.repair_sysctls()
    }

    /// Whether `br_netfilter` has been turned on or off since the last
    /// [`repair_links`](Self::repair_links).
    pub(crate) fn is_isolation_outdated(&self) -> bool {
        *self.are_ports_isolated.lock() != Some(sysctls::ports_need_isolation())
    }

    /// Lists our own ports. It also forgets the ports that are gone, and learns those of an earlier
    /// agent's pods.
    fn own_ports(&self, netlink: &mut Netlink, bridge: u32) -> io::Result<Vec<Link>> {
        // Locked first, or the list could lack a port that is added meanwhile.
        let mut ports = self.ports.lock();
        let mut links = netlink.links()?;
        links.retain(|link| {
            let is_ours = link.bridge == Some(bridge) || ports.contains(&link.index);
            is_port(&link.name) && is_ours && !link.is_retired
        });
        *ports = links.iter().map(|link| link.index).collect();
        Ok(links)
    }

    pub(crate) fn repair_sysctls(&self) -> io::Result<()> {
        let Some(networks) = self.networks() else {
            return Ok(());
        };

        sysctls::forward_ipv4()?;
        if networks.ipv6.is_some() {
            sysctls::forward_ipv6()?;
        }
        if self.has_boundary_rules.load(Ordering::Relaxed) {
            sysctls::route_localnet(&self.bridge)?;
        }
        sysctls::carry_pods(&self.bridge)
    }

    /// Creates the boundary rules if they are gone. The driver of routes adds what it knows about
    /// other nodes.
    pub(crate) fn repair_rules(&self) -> io::Result<()> {
        self.networks().map_or(Ok(()), |networks| {
            boundary_rules::create(&self.bridge, networks)
        })
    }
}

fn attach(netlink: &mut Netlink, port: u32, bridge: u32, is_isolated: bool) -> io::Result<()> {
    netlink.set_bridge(port, bridge)?;
    netlink.set_up_port(port, is_isolated)?;
    netlink.set_up(port)
}
