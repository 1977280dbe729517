//! Ports on the node's own addresses that belong to Services.
//!
//! The kernel leads connections to a Service before it looks for a program that listens. So a
//! Service could take the port of SSH or of the API server. The agent therefore listens on the port
//! itself: if another program has it, the Service does not get it, and programs that start later
//! are told that the port is taken.
//!
//! A program may listen on a single address, as systemd-resolved does on 127.0.0.53. A port of all
//! addresses is then served on the node's own address alone.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;

use kontiki_rules::network::Family;
use kontiki_rules::network::limits::HELD_PORTS_MAX;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
use rustix::process::{Resource, getrlimit};

use super::routes::{Owner, Route};
use super::{Frontend, Protocol, ServiceName};
use crate::network::problems::Problem;
use crate::network::siblings::{Claim, Siblings};

type Port = (IpAddr, Protocol, u16);

/// Nothing arrives at these sockets.
type Held = Option<(OwnedFd, Claim)>;

#[derive(Debug)]
pub(crate) struct NodePorts {
    by_owner: BTreeMap<ServiceName, BTreeMap<Port, Held>>,
    /// How many more ports may be held.
    room: usize,
    each_max: usize,
    is_changed: bool,
    siblings: Siblings,
    node_address: Option<IpAddr>,
}

impl NodePorts {
    pub(crate) fn for_this_process(siblings: Siblings, node_address: Option<IpAddr>) -> Self {
        let descriptors = getrlimit(Resource::Nofile)
            .current
            .and_then(|limit| usize::try_from(limit).ok());
        Self {
            siblings,
            node_address,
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
            room,
            each_max,
            is_changed: true,
            siblings: Siblings::default(),
            node_address: None,
        }
    }

    /// Closes the ports of a Service that are not among its new routes.
    pub(crate) fn release(&mut self, name: &ServiceName, routes: &BTreeMap<Frontend, Route>) {
        let Some(held) = self.by_owner.get_mut(name) else {
            return;
        };
        let narrowed = routes
            .keys()
            .filter_map(|frontend| narrow(frontend, self.node_address));
        let frontends = routes.keys().copied().chain(narrowed);
        let wanted: BTreeSet<Port> = frontends.map(|frontend| port(&frontend)).collect();

        let released = held
            .extract_if(.., |port, _| !wanted.contains(port))
            .count();
        self.room += released;
        self.is_changed |= released > 0;
    }

    /// Holds the ports that a Service needs, and removes the routes of those that it cannot have.
    /// `reserved` are TCP ports whose owners may be restarting. Returns the first reason.
    pub(crate) fn claim(
        &mut self,
        name: &ServiceName,
        routes: &mut BTreeMap<Frontend, Route>,
        reserved: &BTreeSet<u16>,
    ) -> Option<Problem> {
        let mut held = self.by_owner.remove(name).unwrap_or_default();
        let mut problem = None;
        let mut is_own = HashMap::new();
        let mut refused = Vec::new();
        routes.retain(|frontend, route| {
            if matches!(route.owner, Owner::Service | Owner::Others)
                || held.contains_key(&port(frontend))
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

            match self.take(name, frontend, held.len(), reserved) {
                Ok(socket) => held.insert(port(frontend), socket).is_none(),
                Err(why) => {
                    refused.push((*frontend, route.clone(), why));
                    false
                }
            }
        });

        for (frontend, route, why) in refused {
            let Some(narrowed) = self.take_narrowed(name, &frontend, &mut held, reserved) else {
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

    /// Takes the port of a refused frontend on the node's address alone, and returns that frontend.
    fn take_narrowed(
        &mut self,
        name: &ServiceName,
        frontend: &Frontend,
        held: &mut BTreeMap<Port, Held>,
        reserved: &BTreeSet<u16>,
    ) -> Option<Frontend> {
        let narrowed = narrow(frontend, self.node_address)?;
        if !held.contains_key(&port(&narrowed)) {
            let socket = self.take(name, &narrowed, held.len(), reserved).ok()?;
            held.insert(port(&narrowed), socket);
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
        held.any(|&(_, protocol, port)| {
            let mut wanted = routes.keys();
            wanted.any(|frontend| frontend.protocol == protocol && frontend.port == port)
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
        name: &ServiceName,
        routes: &BTreeMap<Frontend, Route>,
        reserved: &BTreeSet<u16>,
        record: &HashSet<String>,
    ) {
        let node_address = self.node_address;
        let is_recorded = |frontend: Frontend| record.contains(&line(name, port(&frontend)));
        let had = routes.iter().filter(|(frontend, _)| {
            is_recorded(**frontend) || narrow(frontend, node_address).is_some_and(is_recorded)
        });
        self.claim(
            name,
            &mut had
                .map(|(frontend, route)| (*frontend, route.clone()))
                .collect(),
            reserved,
        );
    }

    /// Takes a port for an owner that has `count` ports already.
    fn take(
        &mut self,
        name: &ServiceName,
        frontend: &Frontend,
        count: usize,
        reserved: &BTreeSet<u16>,
    ) -> Result<Held, Problem> {
        let refusal = |why: &str| format!("{frontend} is not served: {why}");
        if frontend.protocol == Protocol::Tcp && reserved.contains(&frontend.port) {
            return Err(Problem::conflict(refusal(
                "the port belongs to the node's Ingress proxy or server",
            )));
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
            .claim(&line(name, port(frontend)))
            .and_then(|claim| match claim {
                Some(claim) => Ok(hold(port(frontend))?.map(|socket| (socket, claim))),
                // A sibling holds the port for the same owner.
                None => Ok(None),
            });
        let socket = held.map_err(|error| Problem::conflict(refusal(&error.to_string())))?;

        self.room -= 1;
        self.is_changed = true;
        Ok(socket)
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

fn line(name: &ServiceName, (address, protocol, port): Port) -> String {
    format!("{address} {protocol:?} {port} {name}")
}

fn port(frontend: &Frontend) -> Port {
    (frontend.address, frontend.protocol, frontend.port)
}

fn hold((address, protocol, port): Port) -> io::Result<Option<OwnedFd>> {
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
    bind(&socket, &SocketAddr::new(address, port))?;
    if protocol == Protocol::Tcp {
        listen(&socket, 1)?;
    }
    Ok(Some(socket))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_service_gets_only_free_ports_of_this_node() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let free = kontiki_eventually::free_port();
        let taken_port = taken.local_addr().unwrap().port();
        let origin = crate::network::services::Origin::Outside;
        let frontend = |address, port| Frontend {
            origin,
            address,
            protocol: Protocol::Tcp,
            port,
        };
        let elsewhere = IpAddr::from([192, 0, 2, 77]);
        let frontends = [
            (IpAddr::from([127, 0, 0, 1]), taken_port),
            (IpAddr::from([127, 0, 0, 1]), free),
            (elsewhere, 80),
        ];
        let route = Route {
            owner: Owner::Node,
            ..Route::default()
        };
        let all: BTreeMap<Frontend, Route> = frontends
            .into_iter()
            .map(|(address, port)| (frontend(address, port), route.clone()))
            .collect();
        let name = ServiceName {
            namespace: "n".to_owned(),
            name: "s".to_owned(),
        };
        let mut ports = NodePorts::new(1024);

        // The second time, the agent itself has the port.
        for _ in 0..2 {
            let mut routes = all.clone();
            let problem = ports.claim(&name, &mut routes, &BTreeSet::new()).unwrap();
            assert!(
                problem
                    .message
                    .starts_with(&format!("127.0.0.1:{taken_port}/TCP is not served: ")),
                "{problem:?}"
            );
            assert_eq!(
                routes.keys().collect::<Vec<_>>(),
                [&frontend(IpAddr::from([127, 0, 0, 1]), free)]
            );
            let error = TcpListener::bind(("127.0.0.1", free)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        }
        ports.release(&name, &BTreeMap::new());
        assert!(TcpListener::bind(("127.0.0.1", free)).is_ok());
    }

    #[test]
    fn a_program_on_one_address_leaves_its_port_on_the_nodes_address() {
        let node = IpAddr::from([127, 0, 0, 1]);
        let resolver = TcpListener::bind(("127.0.0.53", kontiki_eventually::free_port())).unwrap();
        let on = |address| Frontend {
            origin: crate::network::services::Origin::Outside,
            address,
            protocol: Protocol::Tcp,
            port: resolver.local_addr().unwrap().port(),
        };
        let route = Route {
            owner: Owner::Node,
            ..Route::default()
        };
        let wanted = BTreeMap::from([(on(Family::V4.unspecified()), route)]);
        let mut ports = NodePorts::for_this_process(Siblings::default(), Some(node));
        let mut served = |owner| {
            let mut routes = wanted.clone();
            ports.release(&name(owner), &routes);
            ports.claim(&name(owner), &mut routes, &BTreeSet::new());
            Vec::from_iter(routes.into_keys())
        };

        assert_eq!(served("first"), [on(node)]);
        assert_eq!(served("second"), []);
        assert_eq!(served("first"), [on(node)]);
    }

    fn name(name: &str) -> ServiceName {
        ServiceName {
            namespace: "n".to_owned(),
            name: name.to_owned(),
        }
    }

    /// Returns the wanted ports of an `externalIP` that are served.
    fn claim(
        ports: &mut NodePorts,
        owner: &str,
        address: [u8; 4],
        protocol: Protocol,
        wanted: &[u16],
    ) -> Vec<u16> {
        let origin = crate::network::services::Origin::Outside;
        let route = Route {
            owner: Owner::Unknown,
            ..Route::default()
        };
        let claim = |&port: &u16| {
            (
                Frontend {
                    origin,
                    address: address.into(),
                    protocol,
                    port,
                },
                route.clone(),
            )
        };
        let mut routes = wanted.iter().map(claim).collect();
        let problem = ports.claim(&name(owner), &mut routes, &BTreeSet::from([1]));
        assert_eq!(problem.is_some(), routes.len() < wanted.len());
        routes.keys().map(|frontend| frontend.port).collect()
    }

    #[test]
    fn an_external_ip_of_this_machine_gets_no_taken_or_reserved_port() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (wanted, mut ports) = (
            [1, listener.local_addr().unwrap().port()],
            NodePorts::new(1024),
        );
        assert!(claim(&mut ports, "a", [127, 0, 0, 1], Protocol::Tcp, &wanted).is_empty());
        assert_eq!(
            claim(&mut ports, "a", [192, 0, 2, 77], Protocol::Tcp, &wanted),
            wanted
        );
    }

    #[test]
    fn one_owner_cannot_take_all_descriptors() {
        let mut ports = NodePorts::new(8);
        // These are counted, but need no socket.
        let mut count = |owner| {
            claim(
                &mut ports,
                owner,
                [127, 0, 0, 1],
                Protocol::Sctp,
                &[2, 3, 4],
            )
            .len()
        };
        assert_eq!(["a", "a", "b", "c"].map(&mut count), [2, 2, 2, 0]);

        ports.release(&name("a"), &BTreeMap::new());
        assert_eq!(
            claim(&mut ports, "c", [127, 0, 0, 1], Protocol::Sctp, &[2]),
            [2]
        );
    }
}
