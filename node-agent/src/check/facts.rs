//! Looks at the machine. Kernel features are tried, because modules may be built in, or loaded on
//! demand.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use rustix::mount::{FsOpenFlags, fsopen};

use crate::io::{file_system, id_map, machine};
use crate::network::routes::{Family, Network};
use crate::network::services::kernel::ServiceRules;
use crate::runtime::network::firewall::{BaseChain, base_chains, obstacle};
use crate::runtime::network::interlock::open_blocks;
use crate::runtime::network::iptables::{Filter, drops_by_default};
use crate::runtime::network::netlink::Tunnel;
use crate::runtime::network::port_filter::PortFilter;
use crate::runtime::network::tunnels::VXLAN_PORT;
use crate::runtime::{Netlink, is_clock_synchronised, unshare_network_of_thread};

/// A port on which Kontiki listens by default.
#[derive(Debug, Clone, Copy)]
pub(super) struct Port {
    pub number: u16,
    /// The part that listens, as a message names it.
    pub user: &'static str,
    /// The flag that chooses another port.
    pub flag: &'static str,
}

impl Port {
    pub(super) const fn new(number: u16, user: &'static str, flag: &'static str) -> Self {
        Self { number, user, flag }
    }

    fn is_taken(&self) -> bool {
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, self.number))
            .is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    }
}

const PORTS: [Port; 6] = [
    Port::new(6443, "the API server", "--api-listen"),
    Port::new(2379, "the store", "--listen-client-urls"),
    Port::new(2380, "the store", "--listen-peer-urls"),
    Port::new(10250, "the node agent", "--listen"),
    Port::new(80, "the Ingress proxy", "--ingress-http-address"),
    Port::new(443, "the Ingress proxy", "--ingress-https-address"),
];

/// A kernel feature that was tried, and has failed.
#[derive(Debug)]
pub(super) struct MissingModules {
    /// The modules that provide the feature, as arguments of `modprobe --all`.
    pub names: &'static str,
    /// What does not work, and the kernel's error.
    pub why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Firewall {
    Ufw,
    Firewalld,
    Other,
}

/// The waiver is a file and not a flag, so that it also holds for `kontiki check` and `kontiki dev`.
pub(super) const SELINUX_WAIVER: &str = "etc/kontiki/ignore-selinux";

#[derive(Debug, Clone, Copy, Default)]
pub(super) enum SeLinux {
    #[default]
    NotEnforcing,
    Enforcing,
    /// Enforcing, but pods may run without labels.
    Waived,
}

impl SeLinux {
    pub(super) fn read(data_dir: &Path) -> Self {
        Self::below(Path::new("/"), data_dir, id_map::is_rootless())
    }

    /// A rootless agent needs no waiver: its pods can do no more than their user. Nor does an
    /// agent that has run before, because an upgrade must not take its node away.
    pub(super) fn below(root: &Path, data_dir: &Path, is_rootless: bool) -> Self {
        let has_run = data_dir.join("pods").exists();

        if machine::read(root.join("sys/fs/selinux/enforce")).trim() != "1" {
            Self::NotEnforcing
        } else if is_rootless || has_run || root.join(SELINUX_WAIVER).exists() {
            Self::Waived
        } else {
            Self::Enforcing
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Facts {
    pub is_root: bool,
    pub kernel_release: String,
    pub selinux: SeLinux,
    pub missing_modules: Vec<MissingModules>,
    pub missing_controllers: Vec<&'static str>,
    pub taken_ports: Vec<Port>,
    pub obstacle: Option<String>,
    /// A firewall that blocks incoming connections by default, and has no rule for the agent's port.
    pub closed_firewall: Option<Firewall>,
    pub data_dir: PathBuf,
    /// The data directory's file system, if it is unfit.
    pub file_system: Option<&'static str>,
    pub is_clock_synchronised: bool,
}

impl Facts {
    pub(super) fn read(data_dir: &Path) -> Self {
        Self {
            is_root: rustix::process::geteuid().is_root(),
            kernel_release: rustix::system::uname()
                .release()
                .to_string_lossy()
                .into_owned(),
            selinux: SeLinux::read(data_dir),
            missing_controllers: ["cpu", "memory", "pids"]
                .into_iter()
                .filter(|name| !has_controller(name))
                .collect(),
            closed_firewall: closed_firewall(&base_chains().unwrap_or_default()),
            data_dir: data_dir.to_owned(),
            file_system: file_system::unfit(data_dir),
            // A sandbox may forbid the system call.
            is_clock_synchronised: is_clock_synchronised().unwrap_or(true),
            ..Self::default()
        }
    }

    /// Adds what a starting agent or server finds out by itself.
    pub(super) fn with_probes(mut self, bridge: &str) -> Self {
        self.taken_ports = PORTS.into_iter().filter(Port::is_taken).collect();

        if self.is_root {
            let mut chains = base_chains().unwrap_or_default();
            // The agent adds its own accept rules to the chains of iptables.
            chains.retain(|chain| chain.filter().is_none());
            self.obstacle = obstacle(&chains, bridge).unwrap_or_default();
            self.missing_modules = std::thread::spawn(missing_modules)
                .join()
                .expect("invariant: probes do not panic");
        }
        self
    }
}

fn has_controller(name: &str) -> bool {
    let unified = machine::read("/sys/fs/cgroup/cgroup.controllers");
    unified.split_whitespace().any(|each| each == name)
        || Path::new("/sys/fs/cgroup")
            .join(name)
            .join("tasks")
            .exists()
}

fn closed_firewall(chains: &[BaseChain]) -> Option<Firewall> {
    // A heuristic: a firewall that mentions the kubelet's port, 10250, counts as configured for a
    // cluster.
    if chains.iter().any(BaseChain::is_of_firewalld) {
        let zones = std::fs::read_dir("/etc/firewalld/zones")
            .into_iter()
            .flatten()
            .filter_map(Result::ok);
        return zones
            .map(|zone| machine::read(zone.path()))
            .all(|zone| !zone.contains("10250"))
            .then_some(Firewall::Firewalld);
    }

    let filters = Filter::all(chains)
        .into_iter()
        .filter(|filter| filter.family == Family::V4);
    let mut listings = filters.filter_map(|filter| filter.list().ok());
    let closed = listings
        .find(|listing| drops_by_default(listing, "INPUT") && !listing.contains("10250"))?;
    Some(if closed.contains("-N ufw-") {
        Firewall::Ufw
    } else {
        Firewall::Other
    })
}

/// Tries the kernel features that pods need. Moves the thread into a network namespace that ends
/// with the thread.
fn missing_modules() -> Vec<MissingModules> {
    let mut missing = Vec::new();
    let mut probe = |names, effect: &str, result: io::Result<()>| {
        if let Err(error) = result {
            let why = format!("{effect}: {error}");
            missing.push(MissingModules { names, why });
        }
    };

    let overlay = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC);
    let overlay = overlay.map(drop).map_err(io::Error::from);
    probe("overlay", "containers get no root file system", overlay);

    match unshare_network_of_thread().and_then(|()| Netlink::open()) {
        Ok(mut netlink) => {
            let veth = connect_veth(&mut netlink);
            probe("bridge veth", "pods get no interface", veth);

            let filter = filter_loopback(&mut netlink);
            probe("sch_ingress cls_bpf", "pods can forge addresses", filter);

            let blocks = open_blocks(PROBE_BRIDGE).map(drop);
            probe(
                "xfrm_user",
                "a reload of the firewall opens isolated pods",
                blocks,
            );

            let rules = ServiceRules::new(PROBE_BRIDGE, &[Family::V4]).replace(&[]);
            let nat = "nf_tables nft_chain_nat nft_masq nft_fib_ipv4 nft_reject_ipv4";
            probe(nat, "Services do not work", rules);

            let tunnel =
                netlink.create_vxlan("tunnel", Tunnel::to(Network::LOOPBACK), None, VXLAN_PORT);
            probe("vxlan", "pods behind a router cannot be reached", tunnel);
        }
        Err(error) => {
            let effect = "network namespaces cannot be created";
            probe("bridge veth", effect, Err(error));
        }
    }
    missing
}

const PROBE_BRIDGE: &str = "probe";

/// Creates a bridge, and connects a veth to it as for a pod.
fn connect_veth(netlink: &mut Netlink) -> io::Result<()> {
    netlink.create_bridge(PROBE_BRIDGE, [2, 0, 0, 0, 0, 1])?;
    let namespace = std::fs::File::open("/proc/thread-self/ns/net")?;
    let bridge = netlink.index(PROBE_BRIDGE)?.unwrap_or_default();
    netlink.create_veth("node", bridge, "pod", namespace.as_fd())
}

fn filter_loopback(netlink: &mut Netlink) -> io::Result<()> {
    let filter = PortFilter {
        mac: [0; 6],
        addresses: &[],
        gateway_mac: [0; 6],
    };
    let loopback = netlink.index("lo")?.unwrap_or_default();
    filter.attach(netlink, loopback)
}
