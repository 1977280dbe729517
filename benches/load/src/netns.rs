//! A network whose links can be cut: each member in its own network namespace, joined by a bridge
//! in another, from which the benchmark connects. The simulated machines of all tests in Rust are
//! on such a network too.
//!
//! The namespaces have no names and no route to the host's network, so addresses cannot collide,
//! and they disappear with their processes and descriptors, however the benchmark ends.

pub(crate) mod throttle;

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::process::Command;

use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::disk::run;
use crate::namespace::{self, Kind};

/// The bridge of subnet 0, to which [`Network::link`] connects.
const BRIDGE: &str = "bridge";
/// Few enough that connections carry some requests before they break.
const RESETS_PER_SECOND: u32 = 10;

/// # Errors
/// When the program that sets up the network is missing.
pub fn ensure_possible() -> Result<()> {
    ip("-V")
}

/// # Errors
/// When a program that [`Link::block`] needs is missing.
pub(crate) fn ensure_blocking_possible() -> Result<()> {
    ensure_possible()?;
    run(Command::new("nft").arg("--version"))
}

/// Who opens a connection: another member, or this one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    Inbound,
    Outbound,
}

/// The bridge. The thread that created it stays in its namespace until this is dropped.
pub struct Network {
    links: u8,
    _home: Home,
}

impl Network {
    pub fn enter() -> Result<Self> {
        let (hub, home) = namespaces().context("cannot create a network namespace")?;
        let home = Home(home);
        enter(&hub).context("cannot enter a network namespace")?;

        add_bridge(BRIDGE, 0)?;
        Ok(Self {
            links: 0,
            _home: home,
        })
    }

    /// A namespace for one more member.
    pub fn link(&mut self) -> Result<Link> {
        self.connect(BRIDGE, 0)
    }

    /// Works like [`Network::link`], but gives the member a bridge and a subnet of its own. Others
    /// reach it only if the bridges' namespace forwards packets.
    pub fn distant_link(&mut self) -> Result<Link> {
        let subnet = self.links + 1;
        let bridge = format!("{BRIDGE}{subnet}");

        add_bridge(&bridge, subnet)?;
        self.connect(&bridge, subnet)
    }

    fn connect(&mut self, bridge: &str, subnet: u8) -> Result<Link> {
        let port = format!("m{}", self.links);
        let address = address(subnet, self.links + 2);
        self.links += 1;

        let namespace =
            namespace::new(Kind::Network).context("cannot create a network namespace")?;
        let path = namespace::path(&namespace);
        ip(&format!(
            "link add {port} master {bridge} type veth peer name eth0 netns {path}"
        ))?;
        ip(&format!("link set {port} up"))?;

        let link = Link {
            namespace,
            port,
            address,
        };
        link.inside(|| {
            Ok(ip(&format!("address add {address}/24 dev eth0"))
                .and_then(|()| ip("link set eth0 up"))
                // A member may connect to itself.
                .and_then(|()| ip("link set lo up")))
        })??;
        Ok(link)
    }
}

fn add_bridge(name: &str, subnet: u8) -> Result<()> {
    // A bridge without a fixed address changes it with its ports, and neighbours lose it.
    let hardware_address = format!("02:00:00:00:{subnet:02x}:01");
    ip(&format!(
        "link add {name} address {hardware_address} type bridge"
    ))?;
    ip(&format!("address add {}/24 dev {name}", address(subnet, 1)))?;
    ip(&format!("link set {name} up"))
}

fn address(subnet: u8, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, subnet, host)
}

fn ip(arguments: &str) -> Result<()> {
    run(Command::new("ip").args(arguments.split(' ')))
}

/// A member's namespace, and the port of the bridge that leads to it.
pub struct Link {
    namespace: OwnedFd,
    port: String,
    pub address: Ipv4Addr,
}

impl Link {
    /// The address of the member's bridge.
    pub fn gateway(&self) -> Ipv4Addr {
        let [_, _, subnet, _] = self.address.octets();
        address(subnet, 1)
    }

    /// Drops packets in both directions, without an error at either end. Call from the thread that
    /// is in the bridge's namespace.
    pub fn cut(&self) -> Result<()> {
        ip(&format!("link set {} down", self.port)).context("cannot cut a link")
    }

    /// Undoes [`Link::cut`], from the same thread.
    pub fn mend(&self) -> Result<()> {
        ip(&format!("link set {} up", self.port)).context("cannot mend a link")
    }

    /// Drops all packets of the connections to `port` in these directions, and ends any earlier
    /// fault of its packets.
    pub(crate) fn block(&self, port: u16, directions: &[Direction]) -> Result<()> {
        let mut rules = Vec::new();
        for direction in directions {
            let (arriving, leaving) = match direction {
                Direction::Inbound => ("dport", "sport"),
                Direction::Outbound => ("sport", "dport"),
            };
            rules.push(format!("arriving iifname eth0 tcp {arriving} {port} drop"));
            rules.push(format!("leaving oifname eth0 tcp {leaving} {port} drop"));
        }
        self.filter(&rules)
    }

    /// Answers some of the arriving packets with a TCP reset, until [`Link::heal`].
    pub(crate) fn reset_connections(&self) -> Result<()> {
        self.filter(&[format!(
            "arriving iifname eth0 tcp flags & (syn | rst) == 0 \
             limit rate {RESETS_PER_SECOND}/second reject with tcp reset"
        )])
    }

    /// Ends [`Link::block`] and [`Link::reset_connections`].
    pub(crate) fn heal(&self) -> Result<()> {
        self.filter(&[])
    }

    /// Replaces the member's firewall. Each rule begins with its chain.
    fn filter(&self, rules: &[String]) -> Result<()> {
        let mut script = String::from(
            "flush ruleset; add table ip fault; add chain ip fault arriving { type filter hook input priority 0; }; \
             add chain ip fault leaving { type filter hook output priority 0; }",
        );
        for rule in rules {
            script += &format!("; add rule ip fault {rule}");
        }
        self.inside(|| Ok(run(Command::new("nft").arg(script))))?
            .context("cannot filter packets")
    }

    /// Runs `work` [`inside`] the member's namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        inside(&self.namespace, work)?
    }
}

/// Runs `work` in a network namespace, on a separate thread so that the caller never changes its
/// own.
pub fn inside<T: Send>(
    namespace: impl AsFd + Send,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        scope
            .spawn(|| enter(namespace).map(|()| work()))
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns the thread to the namespace it came from.
struct Home(OwnedFd);

impl Drop for Home {
    fn drop(&mut self) {
        enter(&self.0).expect("a thread can return to its first namespace");
    }
}

/// Creates a network namespace. Returns it and the calling thread's own.
fn namespaces() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok((
        namespace::new(Kind::Network)?,
        File::open("/proc/thread-self/ns/net")?.into(),
    ))
}

fn enter(namespace: impl AsFd) -> io::Result<()> {
    Ok(move_into_link_name_space(
        namespace.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?)
}
