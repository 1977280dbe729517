//! Ports on the node's own addresses that belong to Services.
//!
//! The kernel leads connections to a Service before it looks for a program that listens. So a
//! Service could take the port of SSH or of the API server. The agent therefore listens on the port
//! itself: if another program has it, the Service does not get it, and programs that start later
//! are told that the port is taken. A port that is free may still be another's, which the table of
//! [`owners`] says.
//!
//! A program may listen on a single address, as systemd-resolved does on 127.0.0.53. A port of all
//! addresses is then served on the node's own address alone.

mod allocated;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use kontiki_rules::network::Family;
use kontiki_rules::network::limits::HELD_PORTS_MAX;
use kontiki_rules::owners::{self, Port, how_to_release};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
use rustix::process::{Resource, getrlimit};

use self::allocated::{Allocated, is_node_port};
use super::routes::{Owner, Route};
use super::{Frontend, Protocol, ServiceName};
use crate::network::owners::NodeOwners;
use crate::network::problems::Problem;
use crate::network::siblings::{Claim, Siblings};

/// A Service or a pod, and the owner that it counts for.
#[derive(Debug)]
pub(crate) struct Claimant {
    pub name: ServiceName,
    pub owner: owners::Owner,
}

/// Nothing arrives at these sockets.
type Held = Option<(OwnedFd, Claim)>;

#[derive(Debug)]
pub(crate) struct NodePorts {
    by_owner: BTreeMap<ServiceName, BTreeMap<Port, Held>>,
    /// The refused ports that have an entry in the table of owners, by who wants them.
    awaited: BTreeMap<ServiceName, BTreeSet<Port>>,
    allocated: Allocated,
    owners: Arc<NodeOwners>,
    /// How many more ports may be held.
    room: usize,
    each_max: usize,
    is_changed: bool,
    siblings: Siblings,
    node_address: Option<IpAddr>,
}

impl NodePorts {
    pub(crate) fn for_this_process(
        siblings: Siblings,
        node_address: Option<IpAddr>,
        owners: Arc<NodeOwners>,
    ) -> Self {
        let descriptors = getrlimit(Resource::Nofile)
            .current
            .and_then(|limit| usize::try_from(limit).ok());
        Self {
            siblings,
            node_address,
            owners,
            ..Self::new(descriptors.unwrap_or(usize::MAX))
        }
    }

    /// Leaves half of the descriptors to the rest of the agent, and one owner leaves half of the
    /// others.
    fn new(descriptors: usize) -> Self {
        let room = descriptors / 2;
        let each_max = HELD_PORTS_MAX.min(descriptors / 4);
        Self {
            by_owner: BTreeMap::new(),
            awaited: BTreeMap::new(),
            allocated: Allocated::default(),
            owners: Arc::default(),
            room,
            each_max,
            is_changed: true,
            siblings: Siblings::default(),
            node_address: None,
        }
    }

    pub(crate) fn owners(&self) -> &NodeOwners {
        &self.owners
    }

    /// Closes the ports of a Service that are not among its new routes.
    pub(crate) fn release(&mut self, name: &ServiceName, routes: &BTreeMap<Frontend, Route>) {
        self.awaited.remove(name);
        self.allocated.set(name, routes);

        let Some(held) = self.by_owner.get_mut(name) else {
            return;
        };
        let narrowed = routes
            .keys()
            .filter_map(|frontend| narrow(frontend, self.node_address));
        let frontends = routes.keys().copied().chain(narrowed);
        let wanted: BTreeSet<Port> = frontends.map(|frontend| Port::from(&frontend)).collect();

        for (port, _) in held.extract_if(.., |port, _| !wanted.contains(port)) {
            self.owners.edit(|owners| owners.release(port));
            self.room += 1;
            self.is_changed = true;
        }
    }

    /// Returns those who were refused a port that has no owner any more.
    pub(crate) fn take_freed(&mut self) -> Vec<ServiceName> {
        self.owners.read(|owners| {
            let is_freed = |port: &Port| owners.is_free(*port);
            let freed = self
                .awaited
                .extract_if(.., |_, ports| ports.iter().any(is_freed));
            freed.map(|(name, _)| name).collect()
        })
    }

    /// Holds the ports that a Service needs, and removes the routes of those that it cannot have.
    /// Returns the first reason.
    pub(crate) fn claim(
        &mut self,
        claimant: &Claimant,
        routes: &mut BTreeMap<Frontend, Route>,
    ) -> Option<Problem> {
        let name = &claimant.name;
        let mut held = self.by_owner.remove(name).unwrap_or_default();
        let mut problem = None;
        let mut is_own = HashMap::new();
        let mut refused = Vec::new();
        routes.retain(|frontend, route| {
            if is_node_port(frontend, route) && problem.is_none() {
                problem = self.shadow_on(frontend, claimant);
            }
            if matches!(route.owner, Owner::Service | Owner::Others)
                || held.contains_key(&Port::from(frontend))
            {
                return true;
            }
            if !*is_own
                .entry(frontend.address)
                .or_insert_with(|| is_of_this_machine(frontend.address))
            {
                // An external IP that this machine lacks needs no port here.
                return route.owner == Owner::Unknown;
            }

            match self.take(claimant, frontend, held.len()) {
                Ok(socket) => held.insert(Port::from(frontend), socket).is_none(),
                Err(why) => {
                    refused.push((*frontend, route.clone(), why));
                    false
                }
            }
        });

        for (frontend, route, why) in refused {
            let Some(narrowed) = self.take_narrowed(claimant, &frontend, &mut held) else {
                problem.get_or_insert(why);
                continue;
            };
            routes.entry(narrowed).or_insert(route);
            problem.get_or_insert(Problem::conflict(format!(
                "{frontend} is served only on {}: another address of the node has that port",
                narrowed.address
            )));
        }

        if !held.is_empty() {
            self.by_owner.insert(name.clone(), held);
        }
        problem
    }

    /// Admission prevents this, but Services that it has not seen may be stored.
    fn shadow_on(&self, node_port: &Frontend, claimant: &Claimant) -> Option<Problem> {
        let is_shared = self.owners.read(|owners| {
            let rival = owners.rival(node_port.into(), &claimant.owner);
            rival.is_some_and(|rival| rival.namespace().is_some())
        });
        is_shared.then(|| {
            Problem::conflict(format!(
                "another namespace has the node port {} on an address of this node; choose another",
                node_port.port
            ))
        })
    }

    /// Takes the port of a refused frontend on the node's address alone, and returns that frontend.
    fn take_narrowed(
        &mut self,
        claimant: &Claimant,
        frontend: &Frontend,
        held: &mut BTreeMap<Port, Held>,
    ) -> Option<Frontend> {
        let narrowed = narrow(frontend, self.node_address)?;
        if !held.contains_key(&Port::from(&narrowed)) {
            let socket = self.take(claimant, &narrowed, held.len()).ok()?;
            held.insert(Port::from(&narrowed), socket);
        }
        Some(narrowed)
    }

    /// Whether `owner` holds the port of one of the `routes`, on any address.
    pub(crate) fn holds_any(
        &self,
        owner: &ServiceName,
        routes: &BTreeMap<Frontend, Route>,
    ) -> bool {
        let mut held = self
            .by_owner
            .get(owner)
            .into_iter()
            .flat_map(BTreeMap::keys);
        held.any(|port| {
            let mut wanted = routes.keys();
            wanted
                .any(|frontend| frontend.protocol == port.protocol && frontend.port == port.number)
        })
    }

    /// Whether the [`record`](Self::record) has changed since the last call.
    pub(crate) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    /// A line for each port that is held.
    pub(crate) fn record(&self) -> String {
        self.by_owner
            .iter()
            .flat_map(|(name, held)| held.keys().map(|port| line(name, *port) + "\n"))
            .collect()
    }

    /// Takes back the ports that an owner has in the lines of an earlier agent's
    /// [`record`](Self::record).
    pub(crate) fn reclaim(
        &mut self,
        claimant: &Claimant,
        routes: &BTreeMap<Frontend, Route>,
        record: &HashSet<String>,
    ) {
        let name = &claimant.name;
        let node_address = self.node_address;
        let is_recorded = |frontend: Frontend| record.contains(&line(name, Port::from(&frontend)));
        let had = routes.iter().filter(|(frontend, _)| {
            is_recorded(**frontend) || narrow(frontend, node_address).is_some_and(is_recorded)
        });
        let mut had: BTreeMap<_, _> = had
            .map(|(frontend, route)| (*frontend, route.clone()))
            .collect();

        // The last release wrote no table of owners. What was held then goes before a node port.
        self.owners.edit(|owners| {
            for port in had.keys().map(Port::from) {
                if owners.is_free(port) {
                    owners.take(port, claimant.owner.clone());
                    owners.release(port);
                }
            }
        });
        self.claim(claimant, &mut had);
    }

    /// Takes a port for an owner that has `count` ports already.
    fn take(
        &mut self,
        claimant: &Claimant,
        frontend: &Frontend,
        count: usize,
    ) -> Result<Held, Problem> {
        let port = Port::from(frontend);
        let taken = self.open(claimant, port, count);
        if taken.is_ok() {
            self.owners
                .edit(|owners| owners.take(port, claimant.owner.clone()));
            self.room -= 1;
            self.is_changed = true;
        } else if !self.owners.read(|owners| owners.is_free(port)) {
            let awaited = self.awaited.entry(claimant.name.clone()).or_default();
            awaited.insert(port);
        }
        taken
    }

    fn open(&self, claimant: &Claimant, port: Port, count: usize) -> Result<Held, Problem> {
        let refusal = |why: &str| format!("{port} is not served: {why}");
        if let Some(why) = self.objection(claimant, port) {
            return Err(Problem::conflict(refusal(&why)));
        }
        if count >= self.each_max {
            return Err(Problem::limit(refusal(&format!(
                "one object may have {} ports of the node",
                self.each_max
            ))));
        }
        if self.room == 0 {
            return Err(Problem::limit(refusal(
                "ports have taken half of the node agent's file descriptors",
            )));
        }

        let held = self
            .siblings
            .claim(&line(&claimant.name, port))
            .and_then(|claim| match claim {
                Some(claim) => Ok(hold(port)?.map(|socket| (socket, claim))),
                // A sibling holds the port for the same owner.
                None => Ok(None),
            });
        held.map_err(|error| {
            if error.kind() == io::ErrorKind::AddrInUse {
                self.owners.note_refusal(port);
            }
            Problem::conflict(refusal(&error.to_string()))
        })
    }

    /// Why the port is not for the claimant, even if no socket has it.
    fn objection(&self, claimant: &Claimant, port: Port) -> Option<String> {
        let allocated_to = self.allocated.namespace_of(port);
        let is_node_port_of_another =
            allocated_to.is_some() && allocated_to != claimant.owner.namespace();

        self.owners
            .read(|owners| match owners.rival(port, &claimant.owner) {
                Some(owner @ owners::Owner::Kontiki) => {
                    Some(format!("the port belongs to {owner}"))
                }
                Some(owner) => Some(format!("the port belongs to {owner}; {}", how_to_release())),
                None if is_node_port_of_another && !owners.has(port, &claimant.owner) => {
                    Some("it is a node port of another namespace".to_owned())
                }
                None => None,
            })
    }
}

/// If the kernel cannot tell, it counts as one: then the port has to be held, or is not served.
pub(super) fn is_of_this_machine(address: IpAddr) -> bool {
    let is_foreign = |error: io::Error| {
        matches!(
            error.raw_os_error(),
            Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT)
        )
    };
    !UdpSocket::bind((address, 0)).is_err_and(is_foreign)
}

/// Returns the part of a frontend for all addresses that lies on the node's address.
fn narrow(frontend: &Frontend, node_address: Option<IpAddr>) -> Option<Frontend> {
    let address = node_address?;
    (frontend.address == Family::of(address).unspecified()).then_some(Frontend {
        address,
        ..*frontend
    })
}

fn line(name: &ServiceName, port: Port) -> String {
    format!(
        "{} {:?} {} {name}",
        port.address, port.protocol, port.number
    )
}

fn hold(port: Port) -> io::Result<Option<OwnedFd>> {
    let Port {
        protocol,
        number,
        address,
    } = port;
    let kind = match protocol {
        Protocol::Tcp => SocketType::STREAM,
        Protocol::Udp => SocketType::DGRAM,
        // Opening a socket would load the kernel's module for SCTP.
        Protocol::Sctp => return Ok(None),
    };
    let family = if address.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };

    let socket = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
    if address.is_ipv6() {
        // The IPv4 frontend holds the same port with a socket of its own.
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    sockopt::set_socket_reuseaddr(&socket, protocol == Protocol::Tcp)?;
    bind(&socket, &SocketAddr::new(address, number))?;
    if protocol == Protocol::Tcp {
        listen(&socket, 1)?;
    }
    Ok(Some(socket))
}

#[cfg(test)]
mod tests;
