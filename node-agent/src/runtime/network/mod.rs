//! The node's pod network: a bridge with the first address of the podCIDR, and a veth pair per pod.
//!
//! A pod's veth pair is deleted by closing its network namespace, which the kernel does in the background. Deleting it
//! explicitly would hold the kernel's global network lock for 40 ms. Pods send everything to the node, which routes it:
//! so the node sees all answers, also those between its own pods, and can undo its changes to a connection. Traffic
//! that leaves the pod network is masqueraded.

#![allow(clippy::disallowed_methods, reason = "reads the clock and uses the disk")]

mod arp;
pub(crate) mod boundary_rules;
mod cni;
mod ipam;
pub(crate) mod netlink;
pub(crate) mod nftables;

use std::io;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::error::RuntimeError;
use super::protocol::Address;
use crate::network::policies::kernel::PolicyRules;
use crate::network::routes::kernel::PodRoutes;
use crate::network::routes::{Family, Network, Networks};
use crate::network::services;
pub use arp::announce;
pub use cni::Cni;
use ipam::Ipam;
pub use netlink::Netlink;
use nftables::Socket;

/// The pod's end of its veth pair.
const POD_INTERFACE: &str = "eth0";

/// With CNI plugins, the bridge has no ports and only carries the address of the DNS server.
const DNS_ONLY: Network = Network::ipv4([169, 254, 53, 0], 30);

#[derive(Debug)]
pub(super) struct NodeNetwork {
    bridge: String,
    has_cni: bool,
    pub(super) ranges: OnceLock<Networks>,
    /// Of the IPv4 range. A pod has the same offset in the IPv6 one.
    ipam: Mutex<Option<Ipam>>,
    /// Addresses of recovered pods, reserved before the podCIDR was known.
    early: Mutex<Vec<IpAddr>>,
    started: std::time::Instant,
}

impl NodeNetwork {
    pub(super) fn new(bridge: &str, has_cni: bool) -> Self {
        let started = std::time::Instant::now();
        Self {
            bridge: bridge.to_owned(),
            has_cni,
            ranges: OnceLock::new(),
            ipam: Mutex::new(None),
            early: Mutex::new(Vec::new()),
            started,
        }
    }

    /// Creates the bridge. Returns warnings about missing features.
    pub(super) fn set_up(&self, ranges: Networks) -> Result<Vec<String>, RuntimeError> {
        let first = self.ranges.get_or_init(|| ranges);
        if *first != ranges {
            return Err(RuntimeError::InvalidPlan(format!("the podCIDR is already {}", first.ipv4)));
        }
        if self.ipam.lock().is_some() {
            return Ok(Vec::new());
        }
        let networks = if self.has_cni { Networks { ipv4: DNS_ONLY, ipv6: None } } else { ranges };
        make_bridge(&self.bridge, networks)
            .map_err(RuntimeError::io(format!("cannot set up bridge {}", self.bridge)))?;
        let mut warnings = Vec::new();
        if let Err(error) = std::fs::write("/proc/sys/net/ipv4/ip_forward", "1") {
            warnings.push(format!("network: cannot enable IPv4 forwarding ({error}): pods reach only this node"));
        }
        if networks.ipv6.is_some() {
            forward_ipv6().map_err(RuntimeError::io("cannot enable IPv6 forwarding"))?;
        }
        if let Err(error) = boundary_rules::create(&self.bridge, networks) {
            warnings.push(format!(
                "network: cannot use nf_tables ({error}): pods reach neither Services nor networks without a route to the \
                 podCIDR"
            ));
        }
        let mut ipam = Ipam::new(networks.ipv4);
        self.early.lock().drain(..).for_each(|address| ipam.reserve(address));
        *self.ipam.lock() = Some(ipam);
        Ok(warnings)
    }

    pub(super) fn gateway(&self) -> Option<IpAddr> {
        self.ipam.lock().as_ref().map(|ipam| ipam.network.gateway())
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn allocate(&self) -> Result<Vec<Address>, RuntimeError> {
        let mut ipam = self.ipam.lock();
        let ipam = ipam.as_mut().ok_or(RuntimeError::NetworkNotReady)?;
        let network = ipam.network;
        let address = ipam.allocate(self.now()).ok_or_else(|| RuntimeError::NoFreeAddress(network.to_string()))?;
        let (offset, gateway_mac) = (network.offset(address).unwrap_or_default(), stable_mac(&self.bridge));
        let ranges = self.ranges.get().ok_or(RuntimeError::NetworkNotReady)?.iter();
        Ok(ranges.map(|range| Address { address: range.nth(offset), gateway: range.gateway(), gateway_mac }).collect())
    }

    /// Marks the address of a recovered pod as used.
    pub(super) fn reserve(&self, address: IpAddr) {
        match self.ipam.lock().as_mut() {
            Some(ipam) => ipam.reserve(address),
            None => self.early.lock().push(address),
        }
    }

    pub(super) fn release(&self, address: IpAddr) {
        self.early.lock().retain(|early| *early != address);
        let now = self.now();
        if let Some(ipam) = self.ipam.lock().as_mut() {
            ipam.release(address, now);
        }
    }

    /// Creates a veth pair between the bridge and the shim's network namespace. Blocks for about 1 ms.
    pub(super) fn connect(&self, pod_uid: &str, shim_pid: u32, addresses: &[Address]) -> io::Result<()> {
        let namespace = std::fs::File::open(format!("/proc/{shim_pid}/ns/net"))?;
        let mut netlink = Netlink::open()?;
        let bridge = netlink
            .index(&self.bridge)?
            .ok_or_else(|| io::Error::other(format!("bridge {} does not exist", self.bridge)))?;
        let name = interface_name(&self.bridge, pod_uid);
        match netlink.create_veth(&name, bridge, POD_INTERFACE, std::os::fd::AsFd::as_fd(&namespace)) {
            // The kernel has not deleted the veth of the pod's previous sandbox yet.
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => {
                let old = netlink.index(&name)?.ok_or(error)?;
                netlink.delete_link(old)?;
                netlink.create_veth(&name, bridge, POD_INTERFACE, std::os::fd::AsFd::as_fd(&namespace))?;
            }
            result => result?,
        }
        let index = netlink.index(&name)?.ok_or_else(|| io::Error::other(format!("interface {name} disappeared")))?;
        netlink.set_up_port(index)?;
        for pod in addresses.iter().filter(|pod| pod.address.is_ipv6()) {
            netlink.set_neighbour(bridge, pod.address, stable_mac(&pod.address.to_string()))?;
        }
        netlink.set_up(index)
    }

    /// Deletes the bridge, the nftables rules and the routes to other nodes.
    pub(super) fn tear_down(&self) -> io::Result<()> {
        // These fail only if the kernel has no nf_tables, and then there are no rules.
        for table in [table_name(&self.bridge), services::kernel::table_name(&self.bridge)] {
            let _ = Socket::open().and_then(|socket| nftables::remove_tables(&socket, &table));
        }
        let _ = PolicyRules::new(&self.bridge).remove();
        PodRoutes::new(&self.bridge).remove()?;
        let mut netlink = Netlink::open()?;
        match netlink.index(&self.bridge)? {
            Some(index) => netlink.delete_link(index),
            None => Ok(()),
        }
    }
}

/// Configures loopback in the calling thread's network namespace, and `eth0` unless there are no addresses.
pub(super) fn configure_pod(addresses: &[Address]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let missing = |name: &str| io::Error::other(format!("interface {name} does not exist in the pod"));
    let loopback = netlink.index("lo")?.ok_or_else(|| missing("lo"))?;
    netlink.set_up(loopback)?;
    if addresses.is_empty() {
        return Ok(());
    }
    let interface = netlink.index(POD_INTERFACE)?.ok_or_else(|| missing(POD_INTERFACE))?;
    let ipv6 = addresses.iter().find(|pod| pod.address.is_ipv6());
    // A link-local address would lead past the rules of NetworkPolicies.
    set("ipv6", POD_INTERFACE, if ipv6.is_some() { "addr_gen_mode" } else { "disable_ipv6" }, "1")?;
    // The gateway would tell pods to talk to their neighbours directly.
    for (family, scope) in [("ipv4", "all"), ("ipv4", POD_INTERFACE), ("ipv6", POD_INTERFACE)] {
        set(family, scope, "accept_redirects", "0")?;
    }
    if let Some(pod) = ipv6 {
        netlink.set_mac(interface, stable_mac(&pod.address.to_string()))?;
    }
    netlink.set_up(interface)?;
    for Address { address, gateway, .. } in addresses {
        // Even its neighbours are behind the gateway.
        netlink.add_address(interface, *address, Family::of(*address).bits())?;
        netlink.add_default_route(interface, *gateway)?;
    }
    // Both sides have fixed entries, because any pod with NET_RAW can forge neighbour advertisements.
    ipv6.map_or(Ok(()), |pod| netlink.set_neighbour(interface, pod.gateway, pod.gateway_mac))
}

fn make_bridge(name: &str, networks: Networks) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    match netlink.create_bridge(name, stable_mac(name)) {
        Err(error) if error.raw_os_error() != Some(libc::EEXIST) => return Err(error),
        _ => {}
    }
    let index = netlink.index(name)?.ok_or_else(|| io::Error::other("the bridge disappeared"))?;
    accept_from(name, "1")?;
    netlink.set_up(index)?;
    networks.iter().try_for_each(|network| netlink.add_address(index, network.gateway(), network.prefix_length()))
}

fn forward_ipv6() -> io::Result<()> {
    for interface in std::fs::read_dir("/proc/sys/net/ipv6/conf")? {
        // With forwarding, 1 would ignore router advertisements, and the machine would lose its own default route.
        let interface = interface?.path();
        let has =
            |setting, value| std::fs::read_to_string(interface.join(setting)).is_ok_and(|text| text.trim() == value);
        if has("accept_ra", "1") && has("forwarding", "0") && !interface.ends_with("default") {
            std::fs::write(interface.join("accept_ra"), "2")?;
        }
    }
    std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1")
}

pub(crate) fn kernel_families() -> Vec<Family> {
    let has_ipv6 = std::path::Path::new("/proc/sys/net/ipv6").exists();
    [Family::V4].into_iter().chain(has_ipv6.then_some(Family::V6)).collect()
}

/// Ignores router advertisements, with which a pod could become the node's gateway (CVE-2020-10749), and drops packets
/// with a spoofed source address, as `filter` says: 1 if their answers would go elsewhere, 2 if nowhere.
pub(crate) fn accept_from(interface: &str, filter: &str) -> io::Result<()> {
    set("ipv6", interface, "accept_ra", "0")?;
    set("ipv4", interface, "rp_filter", filter)
}

fn set(family: &str, interface: &str, setting: &str, value: &str) -> io::Result<()> {
    match std::fs::write(format!("/proc/sys/net/{family}/conf/{interface}/{setting}"), value) {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// A locally administered address, derived from the name to be stable.
fn stable_mac(name: &str) -> [u8; 6] {
    let hash = Sha256::digest(name.as_bytes());
    [0x02, hash[0], hash[1], hash[2], hash[3], hash[4]]
}

/// Name of the veth's end on the node: at most 15 bytes, unique per pod and agent.
fn interface_name(bridge: &str, pod_uid: &str) -> String {
    let hash = Sha256::new().chain_update(bridge).chain_update([0]).chain_update(pod_uid).finalize();
    let hexadecimal: String = hash[..6].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("kp{hexadecimal}")
}

pub(crate) fn table_name(bridge: &str) -> String {
    let plain = |character: char| if character.is_ascii_alphanumeric() { character } else { '_' };
    format!("kontiki_{}", bridge.chars().map(plain).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_names_are_short_and_unique_per_agent() {
        let name = interface_name("br-1", "uid");
        assert!(name.len() <= 15);
        assert_ne!(name, interface_name("br-2", "uid"));
    }
}
