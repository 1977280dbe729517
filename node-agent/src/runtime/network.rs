//! The node's pod network: a bridge with the first address of the podCIDR, and a veth pair per pod.
//!
//! A pod's veth pair goes down with the pod, because a socket with unsent data can keep the network
//! namespace for minutes. The kernel deletes the pair with that namespace, in the background.
//! Deleting it explicitly would hold the kernel's global network lock for 40 ms.
//!
//! Pods send everything to the node, which routes it: so the node sees all answers, also those
//! between its own pods, and can undo its changes to a connection. Traffic that leaves the pod
//! network is masqueraded. Each veth [admits](port_filter) only its own pod's addresses.

#![allow(clippy::disallowed_methods)]

mod arp;
pub(crate) mod boundary_rules;
mod cni;
mod delay;
pub(crate) mod firewall;
pub(crate) mod interlock;
mod ipam;
pub(crate) mod iptables;
pub(crate) mod netlink;
pub(crate) mod nftables;
mod partition;
pub(crate) mod port_filter;
mod repair;
pub(crate) mod sysctls;
pub(crate) mod tunnels;
mod virtual_address;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Once, OnceLock};

use kontiki_rules::network::{Family, Network, Networks};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

pub use self::arp::announce;
pub use self::cni::Cni;
pub(super) use self::cni::Placement;
use self::ipam::Ipam;
pub use self::netlink::Netlink;
use self::nftables::Socket;
pub use self::partition::{ImpairedNetwork, Impairment, Partition};
use self::port_filter::PortFilter;
use self::sysctls::set;
pub use self::virtual_address::hold_address;
use super::error::RuntimeError;
use super::lease;
use super::protocol::Address;

/// The pod's end of its veth pair.
const POD_INTERFACE: &str = "eth0";
/// Starts the name of the other end.
const PORT_PREFIX: &str = "kp";

/// With CNI plugins, the bridge has no ports and only carries the address of the DNS server.
const DNS_ONLY: Network = Network::ipv4([169, 254, 53, 0], 30);

#[derive(Debug)]
pub(crate) struct NodeNetwork {
    bridge: String,
    has_cni: bool,
    pub(super) ranges: OnceLock<Networks>,
    /// The allocator of the IPv4 range. A pod has the same offset in the IPv6 one.
    ipam: Mutex<Option<Ipam>>,
    /// Where the allocator is saved for the next agent.
    ipam_path: PathBuf,
    /// Addresses of recovered pods, reserved before the podCIDR was known.
    early: Mutex<Vec<IpAddr>>,
    /// Interface indexes of the pods' veths. Once the bridge is deleted, the kernel cannot tell
    /// whose they are.
    ports: Mutex<BTreeSet<u32>>,
    /// Held while ports are repaired.
    repairing: Mutex<()>,
    /// How the last repair has left them.
    are_ports_isolated: Mutex<Option<bool>>,
    /// The MTU of new pods.
    mtu: AtomicU32,
    has_boundary_rules: AtomicBool,
}

impl NodeNetwork {
    pub(super) fn new(bridge: &str, has_cni: bool, run_dir: &Path) -> Self {
        Self {
            bridge: bridge.to_owned(),
            has_cni,
            ranges: OnceLock::new(),
            ipam: Mutex::new(None),
            ipam_path: run_dir.join("addresses"),
            early: Mutex::new(Vec::new()),
            ports: Mutex::default(),
            repairing: Mutex::default(),
            are_ports_isolated: Mutex::default(),
            mtu: netlink::ETHERNET_MTU.into(),
            has_boundary_rules: false.into(),
        }
    }

    /// Creates the bridge. Returns warnings about missing features.
    pub(super) fn set_up(&self, ranges: Networks) -> Result<Vec<String>, RuntimeError> {
        let first = self.ranges.get_or_init(|| ranges);
        if *first != ranges {
            return Err(RuntimeError::InvalidPlan(format!(
                "the podCIDR is already {}",
                first.ipv4
            )));
        }
        if self.ipam.lock().is_some() {
            return Ok(Vec::new());
        }

        let networks = self.networks_of_bridge(ranges);
        make_bridge(&self.bridge, networks).map_err(RuntimeError::io(format!(
            "cannot set up bridge {}",
            self.bridge
        )))?;

        let mut warnings = Vec::new();
        if let Err(error) = sysctls::forward_ipv4() {
            warnings.push(format!(
                "network: cannot enable IPv4 forwarding ({error}): pods reach only this node"
            ));
        }
        if networks.ipv6.is_some() {
            sysctls::forward_ipv6().map_err(RuntimeError::io("cannot enable IPv6 forwarding"))?;
        }

        // With CNI plugins, nothing later replaces the rules of an earlier release.
        let created = if self.has_cni {
            boundary_rules::replace(&self.bridge, &boundary_rules::Boundary::alone(networks))
        } else {
            boundary_rules::create(&self.bridge, networks)
        };
        self.has_boundary_rules
            .store(created.is_ok(), Ordering::Relaxed);
        if let Err(error) = created {
            warnings.push(format!(
                "network: cannot use nf_tables ({error}): pods reach neither Services nor networks without a route to the \
                 podCIDR"
            ));
        }

        // Last, because the allocator's presence marks the network as ready.
        let mut ipam = self.load_ipam(networks.ipv4);
        self.early
            .lock()
            .drain(..)
            .for_each(|address| ipam.reserve(address));
        *self.ipam.lock() = Some(ipam);
        Ok(warnings)
    }

    fn networks_of_bridge(&self, ranges: Networks) -> Networks {
        if self.has_cni {
            Networks {
                ipv4: DNS_ONLY,
                ipv6: None,
            }
        } else {
            ranges
        }
    }

    /// Returns the previous one.
    pub(crate) fn set_mtu(&self, mtu: u32) -> u32 {
        self.mtu.swap(mtu, Ordering::Relaxed)
    }

    pub(super) fn gateway(&self) -> Option<IpAddr> {
        self.ipam.lock().as_ref().map(|ipam| ipam.network.gateway())
    }

    /// After a reboot there is no file. Without one, only the addresses in use are known.
    fn load_ipam(&self, network: Network) -> Ipam {
        let saved = std::fs::read(&self.ipam_path).unwrap_or_default();
        match serde_json::from_slice(&saved) {
            Ok(saved) => Ipam::resume(network, saved, lease::now()),
            Err(_) => Ipam::new(network),
        }
    }

    /// A full run directory must not keep pods from starting or ending.
    fn save_ipam(&self, ipam: &Ipam) {
        let bytes = serde_json::to_vec(&ipam.saved()).expect("invariant: addresses are JSON");
        let new = self.ipam_path.with_extension("new");

        let saved =
            std::fs::write(&new, bytes).and_then(|()| std::fs::rename(new, &self.ipam_path));
        if let Err(error) = saved {
            tracing::warn!(%error, "cannot record the pods' addresses");
        }
    }

    pub(super) fn allocate(&self) -> Result<Vec<Address>, RuntimeError> {
        let mut ipam = self.ipam.lock();
        let ipam = ipam.as_mut().ok_or(RuntimeError::NetworkNotReady)?;
        let network = ipam.network;
        let address = ipam
            .allocate(lease::now())
            .ok_or_else(|| RuntimeError::NoFreeAddress(network.to_string()))?;
        self.save_ipam(ipam);

        // A pod has the same offset in the range of each family, so one allocator serves both.
        let offset = network.offset(address).unwrap_or_default();
        let gateway_mac = stable_mac(&self.bridge);
        let ranges = self
            .ranges
            .get()
            .ok_or(RuntimeError::NetworkNotReady)?
            .iter();
        Ok(ranges
            .map(|range| Address {
                address: range.nth(offset),
                gateway: range.gateway(),
                gateway_mac,
            })
            .collect())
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
        if let Some(ipam) = self.ipam.lock().as_mut() {
            ipam.release(address, lease::now());
            self.save_ipam(ipam);
        }
    }

    /// Creates a veth pair between the bridge and the shim's network namespace. Blocks for about 1
    /// ms.
    pub(super) fn connect(&self, shim_pid: u32, addresses: &[Address]) -> io::Result<()> {
        let namespace = std::fs::File::open(format!("/proc/{shim_pid}/ns/net"))?;
        let mut netlink = Netlink::open()?;
        let bridge = netlink
            .index(&self.bridge)?
            .ok_or_else(|| io::Error::other(format!("bridge {} does not exist", self.bridge)))?;

        let first = addresses.first().expect("invariant: a pod has an address");
        let name = interface_name(&self.bridge, first.address);
        let namespace = std::os::fd::AsFd::as_fd(&namespace);
        let mtu = self.mtu.load(Ordering::Relaxed);
        let ips: Vec<_> = addresses.iter().map(|pod| pod.address).collect();
        // The fixed neighbour entry of an IPv6 address follows from that address alone.
        let mac = stable_mac(&ips[ips.len() - 1].to_string());
        let create = |netlink: &mut Netlink| {
            netlink.create_veth_with(&name, bridge, POD_INTERFACE, namespace, mtu, Some(mac))
        };
        match create(&mut netlink) {
            // The kernel has not deleted the veth of the last pod with this address yet.
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => {
                if let Some(old) = netlink.index(&name)? {
                    unless_gone(netlink.delete_link(old))?;
                }
                create(&mut netlink)?;
            }
            result => result?,
        }

        let index = netlink
            .index(&name)?
            .ok_or_else(|| io::Error::other(format!("interface {name} disappeared")))?;
        // While the port is down, the kernel need not wait for packets that are under way.
        self.filter(&mut netlink, index, mac, &ips)?;
        self.ports.lock().insert(index);
        netlink.set_up_port(index, sysctls::ports_need_isolation())?;
        for address in ips {
            if address.is_ipv6() {
                netlink.set_neighbour(bridge, address, mac)?;
            } else {
                // The ARP cache may have the MAC of a pod that has just had this address.
                netlink.delete_neighbour(bridge, address)?;
            }
        }
        netlink.set_up(index)
    }

    /// Filters the port of a pod that release 0.6.0 has started, with a random MAC and under another
    /// name. Any other port keeps its filters.
    pub(super) fn adopt(&self, shim_pid: u32, addresses: &[IpAddr]) -> io::Result<()> {
        if self.has_cni || addresses.is_empty() {
            return Ok(());
        }

        let mut netlink = Netlink::open()?;
        let Some(pair) = netlink.pair_to(shim_pid, is_port)? else {
            return Ok(());
        };
        unless_gone(self.filter(&mut netlink, pair.index, pair.peer_mac, addresses))
    }

    fn filter(
        &self,
        netlink: &mut Netlink,
        port: u32,
        mac: [u8; 6],
        addresses: &[IpAddr],
    ) -> io::Result<()> {
        static WARNING: Once = Once::new();

        let filter = PortFilter {
            mac,
            addresses,
            gateway_mac: stable_mac(&self.bridge),
        };
        match filter.attach(netlink, port) {
            // An upgrade must not leave such a machine without pods. `kontiki check` reports it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                WARNING.call_once(|| {
                    tracing::warn!("without sch_ingress and cls_bpf, pods can forge addresses");
                });
                Ok(())
            }
            result => result,
        }
    }

    /// Takes down the veth of the pod with this first address, if there still is one.
    pub(super) fn disconnect(&self, address: IpAddr) -> io::Result<()> {
        let mut netlink = Netlink::open()?;
        let Some(index) = netlink.index(&interface_name(&self.bridge, address))? else {
            return Ok(());
        };

        // A repair that has already listed the port would set it up again.
        let _repair = self.repairing.lock();
        unless_gone(netlink.retire(index))
    }

    /// Deletes the bridge, the firewall rules and the routes to other nodes.
    pub(super) fn tear_down(&self) -> io::Result<()> {
        if let Err(error) = interlock::Interlock::new(&self.bridge).unblock_all() {
            tracing::warn!(%error, "cannot remove the xfrm policies of isolated pods");
        }
        // These fail only if the kernel has no nf_tables, and then there are no rules.
        for name_of in [
            table_name,
            services_table_name,
            policies_table_name,
            interlock_table_name,
            quarantine_table_name,
        ] {
            let _ = Socket::open()
                .and_then(|socket| nftables::remove_tables(&socket, &name_of(&self.bridge)));
        }
        iptables::remove_rules(&self.bridge);
        tunnels::remove_all(&self.bridge)?;

        let mut netlink = Netlink::open()?;
        match netlink.index(&self.bridge)? {
            Some(index) => netlink.delete_link(index),
            None => Ok(()),
        }
    }
}

/// The kernel deletes the veth of an ended pod at any moment.
fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
        result => result,
    }
}

/// Configures loopback in the calling thread's network namespace, and `eth0` unless there are no
/// addresses.
pub(super) fn configure_pod(addresses: &[Address]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let missing =
        |name: &str| io::Error::other(format!("interface {name} does not exist in the pod"));
    let loopback = netlink.index("lo")?.ok_or_else(|| missing("lo"))?;
    netlink.set_up(loopback)?;
    if addresses.is_empty() {
        return Ok(());
    }

    let interface = netlink
        .index(POD_INTERFACE)?
        .ok_or_else(|| missing(POD_INTERFACE))?;
    let ipv6 = addresses.iter().find(|pod| pod.address.is_ipv6());
    // A link-local address would lead past the rules of NetworkPolicies.
    set(
        "ipv6",
        POD_INTERFACE,
        if ipv6.is_some() {
            "addr_gen_mode"
        } else {
            "disable_ipv6"
        },
        "1",
    )?;

    // The gateway would tell pods to talk to their neighbours directly.
    for (family, scope) in [
        ("ipv4", "all"),
        ("ipv4", POD_INTERFACE),
        ("ipv6", POD_INTERFACE),
    ] {
        set(family, scope, "accept_redirects", "0")?;
    }

    netlink.set_up(interface)?;
    for Address {
        address, gateway, ..
    } in addresses
    {
        // Even its neighbours are behind the gateway.
        netlink.add_address(interface, *address, Family::of(*address).bits())?;
        netlink.add_default_route(interface, *gateway)?;
    }

    // Both sides have fixed entries, so that neither depends on neighbour discovery.
    ipv6.map_or(Ok(()), |pod| {
        netlink.set_neighbour(interface, pod.gateway, pod.gateway_mac)
    })
}

/// Creates what is missing of the bridge, and returns its index.
fn make_bridge(name: &str, networks: Networks) -> io::Result<u32> {
    let mut netlink = Netlink::open()?;
    match netlink.create_bridge(name, stable_mac(name)) {
        Err(error) if error.raw_os_error() != Some(libc::EEXIST) => return Err(error),
        _ => {}
    }
    let index = netlink
        .index(name)?
        .ok_or_else(|| io::Error::other("the bridge disappeared"))?;

    // The filters of the ports admit no other gateway.
    let mac = stable_mac(name);
    if netlink
        .link_attribute(index, libc::IFLA_ADDRESS)?
        .as_deref()
        != Some(&mac[..])
    {
        netlink.set_mac(index, mac)?;
    }
    // One sysctl rules out isolation, but would hide the other family from NetworkPolicies.
    netlink.filter_bridge(index, !sysctls::ports_need_isolation())?;
    sysctls::carry_pods(name)?;
    netlink.set_up(index)?;
    for network in networks.iter() {
        netlink.add_address(index, network.gateway(), network.prefix_length())?;
        netlink.restore_prefix_route(index, network)?;
    }
    Ok(index)
}

pub(crate) fn kernel_families() -> Vec<Family> {
    let has_ipv6 = std::path::Path::new("/proc/sys/net/ipv6").exists();
    [Family::V4]
        .into_iter()
        .chain(has_ipv6.then_some(Family::V6))
        .collect()
}

/// A locally administered address, derived from the name to be stable.
fn stable_mac(name: &str) -> [u8; 6] {
    let hash = Sha256::digest(name.as_bytes());
    [0x02, hash[0], hash[1], hash[2], hash[3], hash[4]]
}

/// Name of the veth's end on the node: at most 15 bytes, unique per address and agent. So no two
/// interfaces ever have one address.
fn interface_name(bridge: &str, address: IpAddr) -> String {
    let hash = Sha256::new()
        .chain_update(bridge)
        .chain_update([0])
        .chain_update(address.to_string())
        .finalize();
    let hexadecimal: String = hash[..6].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{PORT_PREFIX}{hexadecimal}")
}

/// Whether an interface is the node's end of a pod's veth pair, of any agent.
pub(crate) fn is_port(name: &str) -> bool {
    name.strip_prefix(PORT_PREFIX)
        .is_some_and(|hash| hash.len() == 12 && u64::from_str_radix(hash, 16).is_ok())
}

pub(crate) fn table_name(bridge: &str) -> String {
    let plain = |character: char| {
        if character.is_ascii_alphanumeric() {
            character
        } else {
            '_'
        }
    };
    format!("kontiki_{}", bridge.chars().map(plain).collect::<String>())
}

pub(crate) fn services_table_name(bridge: &str) -> String {
    format!("{}_services", table_name(bridge))
}

pub(crate) fn policies_table_name(bridge: &str) -> String {
    format!("{}_policies", table_name(bridge))
}

pub(crate) fn interlock_table_name(bridge: &str) -> String {
    format!("{}_interlock", table_name(bridge))
}

pub(crate) fn quarantine_table_name(bridge: &str) -> String {
    format!("{}_quarantine", table_name(bridge))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_names_are_short_and_unique_per_agent() {
        let address = IpAddr::from([10, 1, 0, 2]);
        let name = interface_name("br-1", address);
        assert!(name.len() <= 15 && is_port(&name) && !is_port("kp0"));
        assert_ne!(name, interface_name("br-2", address));
    }

    #[test]
    fn a_repair_leaves_the_interface_of_an_ended_pod_down_and_its_successor_replaces_it() {
        if crate::runtime::unshare_network_of_thread().is_err() {
            return eprintln!("skipped: needs root");
        }
        let run_dir = tempfile::tempdir().unwrap();
        let network = NodeNetwork::new("br0", false, run_dir.path());
        network.set_up("10.1.0.0/24".parse().unwrap()).unwrap();
        let addresses = network.allocate().unwrap();
        let ports = || {
            let mut links = Netlink::open().unwrap().links().unwrap();
            links.retain(|link| is_port(&link.name));
            links.iter().map(|link| link.is_up).collect::<Vec<_>>()
        };

        // This thread stands for the shim.
        let shim = rustix::thread::gettid().as_raw_pid().cast_unsigned();
        network.connect(shim, &addresses).unwrap();
        network.disconnect(addresses[0].address).unwrap();
        network.repair_links().unwrap();
        assert_eq!(ports(), [false]);

        network.connect(shim, &addresses).unwrap();
        assert_eq!(ports(), [true]);
    }

    #[test]
    fn the_port_of_an_earlier_release_gets_filters_for_the_mac_that_its_pod_has() {
        if crate::runtime::unshare_network_of_thread().is_err() {
            return eprintln!("skipped: needs root");
        }
        let run_dir = tempfile::tempdir().unwrap();
        let network = NodeNetwork::new("br0", false, run_dir.path());

        std::thread::scope(|scope| {
            // This thread stands for the shim, but its socket belongs to the node.
            scope.spawn(|| {
                let mut netlink = Netlink::open().unwrap();
                let node = std::fs::File::open("/proc/thread-self/ns/net").unwrap();
                crate::runtime::unshare_network_of_thread().unwrap();
                let pod = std::fs::File::open("/proc/thread-self/ns/net").unwrap();
                let shim = rustix::thread::gettid().as_raw_pid().cast_unsigned();

                let name = "kp0123456789ab";
                let mac = Some([2, 1, 2, 3, 4, 5]);
                let pod = std::os::fd::AsFd::as_fd(&pod);
                netlink
                    .create_veth_with(name, 0, "renamed", pod, 1500, mac)
                    .unwrap();
                let pair = netlink.pair_to(shim, is_port).unwrap().unwrap();
                assert_eq!(Some(pair.peer_mac), mac);

                let adopt = || {
                    let node = std::os::fd::AsFd::as_fd(&node);
                    rustix::thread::move_into_link_name_space(node, None).unwrap();
                    network.adopt(shim, &[IpAddr::from([10, 1, 0, 2])]).unwrap();
                    network.adopt(shim, &[IpAddr::from([10, 1, 0, 2])]).unwrap();
                    let mut tc = std::process::Command::new("tc");
                    tc.args(["filter", "show", "dev", name, "ingress"]).output()
                };
                let shown = std::thread::scope(|scope| scope.spawn(adopt).join());
                let shown = String::from_utf8(shown.unwrap().unwrap().stdout).unwrap();
                assert_eq!(shown.matches("direct-action").count(), 1, "{shown}");
            });
        });
    }

    #[test]
    fn a_bridge_without_isolation_filters_both_families() {
        let sysctl = |name| format!("/proc/sys/net/bridge/bridge-nf-call-{name}");
        let has_network = crate::runtime::unshare_network_of_thread().is_ok();
        if !has_network || std::fs::write(sysctl("ip6tables"), "0").is_err() {
            return eprintln!("skipped: needs root and br_netfilter");
        }

        for on in ["1", "0"] {
            std::fs::write(sysctl("iptables"), on).unwrap();
            make_bridge("br0", "10.1.0.0/24".parse().unwrap()).unwrap();

            let mut ip = std::process::Command::new("ip");
            let shown = ip.args(["-details", "link"]).output().unwrap().stdout;
            let expected = format!("nf_call_iptables {on} nf_call_ip6tables {on}");
            assert!(String::from_utf8_lossy(&shown).contains(&expected));
        }
    }
}
