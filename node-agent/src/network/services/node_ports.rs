//! Ports on the node's own addresses that belong to Services.
//!
//! The kernel leads connections to a Service before it looks for a program that listens. So a Service could take the port
//! of SSH or of the API server. The agent therefore listens on the port itself: if another program has it, the Service
//! does not get it, and programs that start later are told that the port is taken.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};

use super::routes::{Owner, Route};
use super::{Frontend, Protocol, ServiceName};

type Port = (IpAddr, Protocol, u16);

/// Nothing arrives at these sockets.
type Held = Option<OwnedFd>;

#[derive(Debug, Default)]
pub(crate) struct NodePorts(BTreeMap<ServiceName, BTreeMap<Port, Held>>);

impl NodePorts {
    /// Holds the ports that a Service needs now, and removes the routes of those that it cannot have.
    pub(crate) fn claim(&mut self, name: &ServiceName, routes: &mut BTreeMap<Frontend, Route>) {
        let mut old = self.0.remove(name).unwrap_or_default();
        let of_node = routes.iter().filter(|(_, route)| route.owner == Owner::Node);
        let wanted: BTreeSet<Port> = of_node.map(|(frontend, _)| port(frontend)).collect();
        let mut held = BTreeMap::new();
        for wanted in wanted {
            match old.remove(&wanted).map_or_else(|| hold(wanted), Ok) {
                Ok(socket) => drop(held.insert(wanted, socket)),
                Err(error) => {
                    let (address, _, number) = wanted;
                    // Usual for the addresses of other nodes, which lead to the Service there.
                    tracing::debug!(service = %name, %address, port = number, %error, "not the Service's on this node");
                    routes.retain(|frontend, _| port(frontend) != wanted);
                }
            }
        }
        if !held.is_empty() {
            self.0.insert(name.clone(), held);
        }
    }
}

fn port(frontend: &Frontend) -> Port {
    (frontend.address, frontend.protocol, frontend.port)
}

fn hold((address, protocol, port): Port) -> io::Result<Held> {
    let kind = match protocol {
        Protocol::Tcp => SocketType::STREAM,
        Protocol::Udp => SocketType::DGRAM,
        // Opening a socket would load the kernel's module for SCTP.
        Protocol::Sctp => return Ok(None),
    };
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
    if address.is_ipv6() {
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
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let taken_port = taken.local_addr().unwrap().port();
        let origin = crate::network::services::Origin::Outside;
        let frontend = |address, port| Frontend { origin, address, protocol: Protocol::Tcp, port };
        let elsewhere = IpAddr::from([192, 0, 2, 77]);
        let frontends =
            [(IpAddr::from([127, 0, 0, 1]), taken_port), (IpAddr::from([127, 0, 0, 1]), free), (elsewhere, 80)];
        let route = Route { owner: Owner::Node, ..Route::default() };
        let all: BTreeMap<Frontend, Route> =
            frontends.into_iter().map(|(address, port)| (frontend(address, port), route.clone())).collect();
        let name = ServiceName { namespace: "n".to_owned(), name: "s".to_owned() };
        let mut ports = NodePorts::default();
        // The second time, the agent itself has the port.
        for _ in 0..2 {
            let mut routes = all.clone();
            ports.claim(&name, &mut routes);
            assert_eq!(routes.keys().collect::<Vec<_>>(), [&frontend(IpAddr::from([127, 0, 0, 1]), free)]);
            assert!(TcpListener::bind(("127.0.0.1", free)).is_err());
        }
        ports.claim(&name, &mut BTreeMap::new());
        assert!(TcpListener::bind(("127.0.0.1", free)).is_ok());
    }
}
