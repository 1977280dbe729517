//! The node's pod network: a bridge with the first address of the podCIDR, and a veth pair per pod.
//!
//! A pod's veth pair is deleted by closing its network namespace, which the kernel does in the background. Deleting it
//! explicitly would hold the kernel's global network lock for 40 ms. Pods send everything to the node, which routes it:
//! so the node sees all answers, also those between its own pods, and can undo its changes to a connection. Traffic
//! that leaves the pod network is masqueraded.

mod boundary_rules;
mod conntrack;
mod ipam;
mod netlink;
mod nftables;
mod pod_routes;
mod policy_rules;
mod service_rules;

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::error::RuntimeError;
use super::protocol::Address;
use crate::pod_network::Network;
use ipam::Ipam;
pub use netlink::Netlink;
use nftables::{Block, Socket, Transaction};
pub use pod_routes::{Links, PodRoutes};
pub use policy_rules::PolicyRules;
pub use service_rules::ServiceRules;

/// The pod's end of its veth pair.
const POD_INTERFACE: &str = "eth0";

const LOOPBACK: &Block = &Block { first: [127, 0, 0, 0], mask: [255, 0, 0, 0] };

#[derive(Debug)]
pub(super) struct NodeNetwork {
    bridge: String,
    ipam: Mutex<Option<Ipam>>,
    /// Addresses of recovered pods, reserved before the podCIDR was known.
    early: Mutex<Vec<Ipv4Addr>>,
    started: std::time::Instant,
}

impl NodeNetwork {
    pub(super) fn new(bridge: &str) -> Self {
        let started = std::time::Instant::now();
        Self { bridge: bridge.to_owned(), ipam: Mutex::new(None), early: Mutex::new(Vec::new()), started }
    }

    /// Creates the bridge. Returns warnings about missing features.
    pub(super) fn set_up(&self, pod_cidr: &str) -> Result<Vec<String>, RuntimeError> {
        let network = Network::parse_range(pod_cidr).ok_or_else(|| {
            RuntimeError::InvalidPlan(format!("podCIDR {pod_cidr:?} is not an IPv4 network between /8 and /30"))
        })?;
        if let Some(ipam) = self.ipam.lock().as_ref() {
            return match ipam.network == network {
                true => Ok(Vec::new()),
                false => Err(RuntimeError::InvalidPlan(format!("the podCIDR is already {}", ipam.network))),
            };
        }
        make_bridge(&self.bridge, network)
            .map_err(RuntimeError::io(format!("cannot set up bridge {}", self.bridge)))?;
        let mut warnings = Vec::new();
        if let Err(error) = std::fs::write("/proc/sys/net/ipv4/ip_forward", "1") {
            warnings.push(format!("network: cannot enable IPv4 forwarding ({error}): pods reach only this node"));
        }
        if let Err(error) = boundary_rules::create(&self.bridge, network) {
            warnings.push(format!(
                "network: cannot use nf_tables ({error}): pods reach neither Services nor networks without a route to the \
                 podCIDR"
            ));
        }
        let mut ipam = Ipam::new(network);
        self.early.lock().drain(..).for_each(|address| ipam.reserve(address));
        *self.ipam.lock() = Some(ipam);
        Ok(warnings)
    }

    pub(super) fn gateway(&self) -> Option<Ipv4Addr> {
        self.ipam.lock().as_ref().map(|ipam| ipam.network.gateway())
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn allocate(&self) -> Result<Address, RuntimeError> {
        let mut ipam = self.ipam.lock();
        let ipam = ipam.as_mut().ok_or(RuntimeError::NetworkNotReady)?;
        let network = ipam.network;
        let address = ipam.allocate(self.now()).ok_or_else(|| RuntimeError::NoFreeAddress(network.to_string()))?;
        Ok(Address {
            address: IpAddr::V4(address),
            // Even its neighbours are behind the gateway.
            prefix_length: 32,
            gateway: IpAddr::V4(network.gateway()),
        })
    }

    /// Marks the address of a recovered pod as used.
    pub(super) fn reserve(&self, address: IpAddr) {
        let IpAddr::V4(address) = address else { return };
        match self.ipam.lock().as_mut() {
            Some(ipam) => ipam.reserve(address),
            None => self.early.lock().push(address),
        }
    }

    pub(super) fn release(&self, address: IpAddr) {
        let IpAddr::V4(address) = address else { return };
        self.early.lock().retain(|early| *early != address);
        let now = self.now();
        if let Some(ipam) = self.ipam.lock().as_mut() {
            ipam.release(address, now);
        }
    }

    /// Creates a veth pair between the bridge and the shim's network namespace. Blocks for about 1 ms.
    pub(super) fn connect(&self, pod_uid: &str, shim_pid: u32) -> io::Result<()> {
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
        netlink.set_up(index)
    }

    /// Deletes the bridge, the nftables rules and the routes to other nodes.
    pub(super) fn tear_down(&self) -> io::Result<()> {
        let table = table_name(&self.bridge);
        let mut transaction = Transaction::new(&table);
        transaction.delete_table();
        // Both fail only if the kernel has no nf_tables, and then there are none.
        let _ = Socket::open().and_then(|socket| transaction.commit(&socket));
        let _ = service_rules::remove(&self.bridge);
        let _ = PolicyRules::new(&self.bridge).remove();
        PodRoutes::new(&self.bridge).remove()?;
        let mut netlink = Netlink::open()?;
        match netlink.index(&self.bridge)? {
            Some(index) => netlink.delete_link(index),
            None => Ok(()),
        }
    }
}

/// Configures loopback and `eth0` in the calling thread's network namespace.
pub(super) fn configure_pod(address: Address) -> io::Result<()> {
    let Address { address, prefix_length, gateway } = address;
    let mut netlink = Netlink::open()?;
    let missing = |name: &str| io::Error::other(format!("interface {name} does not exist in the pod"));
    let loopback = netlink.index("lo")?.ok_or_else(|| missing("lo"))?;
    netlink.set_up(loopback)?;
    let interface = netlink.index(POD_INTERFACE)?.ok_or_else(|| missing(POD_INTERFACE))?;
    // Pods have no IPv6 addresses. Those of the link would lead past the rules of NetworkPolicies.
    match std::fs::write(format!("/proc/sys/net/ipv6/conf/{POD_INTERFACE}/disable_ipv6"), "1") {
        // The kernel has no IPv6.
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    netlink.set_up(interface)?;
    netlink.add_address(interface, address, prefix_length)?;
    netlink.add_default_route(interface, gateway)?;
    // The gateway would tell pods to talk to their neighbours directly.
    for scope in ["all", POD_INTERFACE] {
        std::fs::write(format!("/proc/sys/net/ipv4/conf/{scope}/accept_redirects"), "0")?;
    }
    Ok(())
}

fn make_bridge(name: &str, network: Network) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    match netlink.create_bridge(name, bridge_mac(name)) {
        Err(error) if error.raw_os_error() != Some(libc::EEXIST) => return Err(error),
        _ => {}
    }
    let index = netlink.index(name)?.ok_or_else(|| io::Error::other("the bridge disappeared"))?;
    accept_from(name, "1")?;
    netlink.add_address(index, IpAddr::V4(network.gateway()), network.prefix_length())?;
    netlink.set_up(index)
}

/// Ignores router advertisements, with which a pod could become the node's gateway (CVE-2020-10749), and drops packets
/// with a spoofed source address, as `filter` says: 1 if their answers would go elsewhere, 2 if nowhere.
fn accept_from(interface: &str, filter: &str) -> io::Result<()> {
    for (family, setting, value) in [("ipv6", "accept_ra", "0"), ("ipv4", "rp_filter", filter)] {
        match std::fs::write(format!("/proc/sys/net/{family}/conf/{interface}/{setting}"), value) {
            // The kernel has no IPv6.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// A locally administered address, derived from the name to be stable.
fn bridge_mac(name: &str) -> [u8; 6] {
    let hash = Sha256::digest(name.as_bytes());
    [0x02, hash[0], hash[1], hash[2], hash[3], hash[4]]
}

/// Name of the veth's end on the node: at most 15 bytes, unique per pod and agent.
fn interface_name(bridge: &str, pod_uid: &str) -> String {
    let hash = Sha256::new().chain_update(bridge).chain_update([0]).chain_update(pod_uid).finalize();
    let hexadecimal: String = hash[..6].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("kp{hexadecimal}")
}

fn table_name(bridge: &str) -> String {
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
