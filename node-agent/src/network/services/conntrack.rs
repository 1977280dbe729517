//! Makes the kernel forget connections.
//!
//! UDP has no connections that end. So the kernel would send a client's datagrams to the same
//! endpoint for as long as the client goes on, even after the endpoint is gone. A flow that began
//! while there was no rule would never get DNAT.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;

use kontiki_rules::network::Family;

use super::Protocol;
use super::node_ports::is_of_this_machine;
use super::table::Element;
use crate::runtime::network::netlink::{Encoder, NESTED, code, find, ip};
use crate::runtime::network::nftables::{Socket, list, netfilter_message, transact};

// From linux/netfilter/nfnetlink_conntrack.h.
const GET: i32 = 1;
const DELETE: i32 = 2;
const ORIGINAL: u16 = 1;
const ANSWER: u16 = 2;
const FILTER: u16 = 25;
const FILTER_PROTOCOL: u32 = 1 << 3;

/// Flows of datagrams that no longer go where the rules say.
#[derive(Debug, Default)]
pub(crate) struct Stale {
    /// Frontends, each with a backend that it has lost.
    gone: HashSet<(SocketAddr, SocketAddr)>,
    /// Frontends with a new backend.
    served: HashSet<SocketAddr>,
}

impl Stale {
    pub(crate) fn new(family: Family, removed: &[Element], added: &[Element]) -> Self {
        let choice = |element: &Element| match element {
            Element::Choice(from, _, to)
                if from.protocol == Protocol::Udp && element.family() == family =>
            {
                Some((
                    SocketAddr::new(from.address, from.port),
                    SocketAddr::new(to.address, to.port),
                ))
            }
            _ => None,
        };

        // The number of a backend may have changed.
        let kept: HashSet<_> = added.iter().filter_map(choice).collect();
        let gone = removed
            .iter()
            .filter_map(choice)
            .filter(|choice| !kept.contains(choice))
            .collect();
        Self {
            gone,
            served: kept.into_iter().map(|(frontend, _)| frontend).collect(),
        }
    }

    /// `backend` is where the datagrams for `destination` go: the same without DNAT.
    fn contains(&self, destination: SocketAddr, backend: SocketAddr) -> bool {
        let node_port = SocketAddr::new(
            Family::of(destination.ip()).unspecified(),
            destination.port(),
        );
        if destination != backend {
            return self.gone.contains(&(destination, backend))
                || self.gone.contains(&(node_port, backend));
        }
        self.served.contains(&destination)
            || (self.served.contains(&node_port) && is_of_this_machine(destination.ip()))
    }
}

/// Forgets stale flows. Their next datagram is routed like the first.
pub(crate) fn forget_datagrams(socket: &Socket, family: Family, stale: &Stale) -> io::Result<()> {
    if stale.gone.is_empty() && stale.served.is_empty() {
        return Ok(());
    }

    // Older kernels, such as that of Debian 12, delete only single connections.
    for connection in connections(socket, family, stale)? {
        let mut message = request(DELETE, libc::NLM_F_ACK, family);
        message.attribute(ORIGINAL | NESTED, &connection);
        match transact(socket, &message.finish(1), 1) {
            // It has ended meanwhile.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
            result => result?,
        }
    }
    Ok(())
}

fn request(kind: i32, flags: i32, family: Family) -> Encoder {
    netfilter_message(
        libc::NFNL_SUBSYS_CTNETLINK << 8 | kind,
        flags,
        code(family).into(),
        0,
    )
}

/// What identifies the clients' connections. One request for all, because the kernel walks its
/// whole table for each.
fn connections(socket: &Socket, family: Family, stale: &Stale) -> io::Result<Vec<Vec<u8>>> {
    let mut message = request(GET, libc::NLM_F_DUMP, family);
    let udp = [libc::IPPROTO_UDP.to_ne_bytes()[0]];
    for direction in [ORIGINAL, ANSWER] {
        message.nested(direction | NESTED, |tuple| {
            tuple.nested(2 | NESTED, |ports| ports.attribute(1, &udp))
        });
    }
    message.nested(FILTER | NESTED, |filter| {
        filter.attribute(1, &FILTER_PROTOCOL.to_ne_bytes());
        filter.attribute(2, &FILTER_PROTOCOL.to_ne_bytes());
    });

    // In a tuple, attribute 1 has the addresses. Attribute 2 has the protocol (1), the source port
    // (2) and the destination port (3).
    let (source, destination) = if family == Family::V4 { (1, 2) } else { (3, 4) };
    let mut found = Vec::new();
    list(socket, &message.finish(1), |connection| {
        let endpoint = |direction, address, port| {
            let port =
                u16::from_be_bytes(find(connection, &[direction, 2, port])?.try_into().ok()?);
            Some(SocketAddr::new(
                ip(find(connection, &[direction, 1, address])?)?,
                port,
            ))
        };
        let flow = endpoint(ORIGINAL, destination, 3).zip(endpoint(ANSWER, source, 2));
        let is_udp = find(connection, &[ORIGINAL, 2, 1]) == Some(&udp[..]);
        if is_udp && flow.is_some_and(|(destination, backend)| stale.contains(destination, backend))
        {
            found.extend(find(connection, &[ORIGINAL]).map(<[u8]>::to_vec));
        }
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::services::{Backend, Frontend, Origin};

    fn choice(frontend: &str, backend: &str) -> Element {
        let [from, to]: [SocketAddr; 2] = [frontend, backend].map(|text| text.parse().unwrap());
        let from = Frontend {
            origin: Origin::Outside,
            address: from.ip(),
            protocol: Protocol::Udp,
            port: from.port(),
        };
        Element::Choice(
            from,
            0,
            Backend {
                address: to.ip(),
                port: to.port(),
            },
        )
    }

    #[test]
    fn flows_to_a_lost_backend_or_without_dnat_are_stale() {
        let removed = [
            choice("10.96.0.5:7", "10.244.0.2:7"),
            choice("10.96.0.5:7", "10.244.0.3:7"),
        ];
        let added = [
            choice("10.96.0.5:7", "10.244.0.3:7"),
            choice("0.0.0.0:53", "10.244.0.4:53"),
        ];
        let stale = Stale::new(Family::V4, &removed, &added);
        for (destination, backend, expected) in [
            ("10.96.0.5:7", "10.244.0.2:7", true),
            ("10.96.0.5:7", "10.244.0.3:7", false),
            ("10.96.0.5:7", "10.96.0.5:7", true),
            ("127.0.0.1:53", "127.0.0.1:53", true),
            ("198.51.100.1:53", "198.51.100.1:53", false),
        ] {
            let found = stale.contains(destination.parse().unwrap(), backend.parse().unwrap());
            assert_eq!(found, expected, "{destination} to {backend}");
        }
    }
}
