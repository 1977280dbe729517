//! Makes the kernel forget connections.
//!
//! UDP has no connections that end. So the kernel would send a client's datagrams to the same
//! endpoint for as long as the client goes on, even after the endpoint is gone. A flow that began
//! while there was no rule would never get DNAT.
//!
//! A TCP handshake that a dead endpoint never answers is remembered for two minutes. Its
//! retransmissions would go there again, and so would any later connection from the same port.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::{io, thread};

use kontiki_rules::network::Family;

use super::Protocol;
use super::kernel::protocol_number;
use super::node_ports::is_of_this_machine;
use super::table::Element;
use crate::limits::{HANDSHAKE_STUCK_AFTER, HANDSHAKE_SWEEPS_WAITING};
use crate::runtime::network::netlink::{Encoder, NESTED, code, find, ip};
use crate::runtime::network::nftables::{Socket, list, netfilter_message, transact};

// From linux/netfilter/nfnetlink_conntrack.h.
const GET: i32 = 1;
const DELETE: i32 = 2;
const ORIGINAL: u16 = 1;
const ANSWER: u16 = 2;
const STATUS: u16 = 3;
const FILTER: u16 = 25;
const STATUS_MASK: u16 = 26;
const FILTER_PROTOCOL: u32 = 1 << 3;
// From linux/netfilter/nf_conntrack_common.h.
const SEEN_REPLY: u32 = 1 << 1;

/// Flows that no longer go where the rules say.
#[derive(Debug)]
pub(crate) struct Stale {
    family: Family,
    protocol: Protocol,
    /// The backends that frontends have lost.
    gone: HashSet<Choice>,
    /// Frontends with a new backend.
    served: HashSet<SocketAddr>,
    /// Frontends whose former backends are unknown: the rules of an earlier agent may have had any.
    new: HashSet<SocketAddr>,
    /// The backends that frontends have gained, which for the `new` ones are all.
    gained: HashSet<Choice>,
}

/// One of the backends of a frontend.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Choice {
    frontend: SocketAddr,
    backend: SocketAddr,
}

impl Stale {
    pub(crate) fn new(
        family: Family,
        protocol: Protocol,
        removed: &[Element],
        added: &[Element],
    ) -> Self {
        let choice = |element| choice(element, family, protocol);

        // The number of a backend may have changed.
        let gained: HashSet<_> = added.iter().filter_map(choice).collect();
        let gone = removed
            .iter()
            .filter_map(choice)
            .filter(|choice| !gained.contains(choice))
            .collect();

        // A frontend is replaced whenever its number of backends changes.
        let new = &frontends(added, family, protocol) - &frontends(removed, family, protocol);
        Self {
            family,
            protocol,
            gone,
            served: gained.iter().map(|choice| choice.frontend).collect(),
            new,
            gained,
        }
    }

    fn is_empty(&self) -> bool {
        self.gone.is_empty() && self.served.is_empty() && self.new.is_empty()
    }

    /// `backend` is where the datagrams for `destination` go: the same without DNAT.
    fn contains(&self, destination: SocketAddr, backend: SocketAddr) -> bool {
        let node_port = SocketAddr::new(
            Family::of(destination.ip()).unspecified(),
            destination.port(),
        );
        if destination != backend {
            let from = |frontend| Choice { frontend, backend };
            if self.gone.contains(&from(destination)) || self.gone.contains(&from(node_port)) {
                return true;
            }

            let is_lost = |to| self.new.contains(&to) && !self.gained.contains(&from(to));
            return if self.new.contains(&destination) {
                is_lost(destination)
            } else {
                is_lost(node_port) && is_of_this_machine(destination.ip())
            };
        }
        self.served.contains(&destination)
            || (self.served.contains(&node_port) && is_of_this_machine(destination.ip()))
    }
}

fn frontends(elements: &[Element], family: Family, protocol: Protocol) -> HashSet<SocketAddr> {
    let frontend = |element: &Element| match element {
        Element::Frontend(of, _) if of.protocol == protocol && element.family() == family => {
            Some(SocketAddr::new(of.address, of.port))
        }
        _ => None,
    };
    elements.iter().filter_map(frontend).collect()
}

/// `None` unless the element is a choice of this family and protocol.
fn choice(element: &Element, family: Family, protocol: Protocol) -> Option<Choice> {
    match element {
        Element::Choice(from, _, to) if from.protocol == protocol && element.family() == family => {
            Some(Choice {
                frontend: SocketAddr::new(from.address, from.port),
                backend: SocketAddr::new(to.address, to.port),
            })
        }
        _ => None,
    }
}

/// Forgets stale flows. Their next datagram is routed like the first.
pub(crate) fn forget_datagrams(socket: &Socket, stale: &Stale) -> io::Result<()> {
    if stale.is_empty() {
        return Ok(());
    }
    delete(socket, stale.family, &connections(socket, stale)?)
}

/// Forgets unanswered handshakes with lost backends, on a thread that starts with the first loss.
#[derive(Debug, Default)]
pub(crate) struct HandshakeSweeper(Option<mpsc::SyncSender<Stale>>);

impl HandshakeSweeper {
    #[allow(clippy::disallowed_methods)]
    pub(crate) fn sweep(&mut self, stale: Stale) -> io::Result<()> {
        if stale.gone.is_empty() {
            return Ok(());
        }

        let sender = match &self.0 {
            Some(sender) => sender,
            None => {
                let (sender, losses) = mpsc::sync_channel(HANDSHAKE_SWEEPS_WAITING);
                let thread = thread::Builder::new().name("conntrack".to_owned());
                thread.spawn(move || sweep_all(&losses))?;
                self.0.insert(sender)
            }
        };
        sender.try_send(stale).map_err(io::Error::other)
    }
}

fn sweep_all(losses: &mpsc::Receiver<Stale>) {
    while let Ok(first) = losses.recv() {
        // Merged, because each sweep walks the kernel's whole table.
        let mut families = vec![first];
        for loss in losses.try_iter() {
            match families.iter_mut().find(|it| it.family == loss.family) {
                Some(stale) => stale.gone.extend(loss.gone),
                None => families.push(loss),
            }
        }

        for stale in families {
            if let Err(error) = forget_handshakes(&stale) {
                tracing::warn!(%error, "cannot forget handshakes with lost endpoints");
            }
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "sleeps on a thread of its own")]
fn forget_handshakes(stale: &Stale) -> io::Result<()> {
    let socket = Socket::open()?;
    let unanswered = connections(&socket, stale)?;

    // A backend that drains is about to answer, and its connection would break without its entry.
    // The pause also throttles the sweeps.
    thread::sleep(HANDSHAKE_STUCK_AFTER);
    if unanswered.is_empty() {
        return Ok(());
    }

    let stuck = &unanswered & &connections(&socket, stale)?;
    delete(&socket, stale.family, &stuck)
}

fn delete(socket: &Socket, family: Family, connections: &HashSet<Vec<u8>>) -> io::Result<()> {
    // Older kernels, such as that of Debian 12, delete only single connections.
    for connection in connections {
        let mut message = request(DELETE, libc::NLM_F_ACK, family);
        message.attribute(ORIGINAL | NESTED, connection);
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
/// whole table for each. Of TCP, it has only the unanswered ones.
fn connections(socket: &Socket, stale: &Stale) -> io::Result<HashSet<Vec<u8>>> {
    let family = stale.family;
    let mut message = request(GET, libc::NLM_F_DUMP, family);
    let protocol = [protocol_number(stale.protocol)[0]];
    for direction in [ORIGINAL, ANSWER] {
        message.nested(direction | NESTED, |tuple| {
            tuple.nested(2 | NESTED, |ports| ports.attribute(1, &protocol))
        });
    }
    message.nested(FILTER | NESTED, |filter| {
        filter.attribute(1, &FILTER_PROTOCOL.to_ne_bytes());
        filter.attribute(2, &FILTER_PROTOCOL.to_ne_bytes());
    });

    // Older kernels ignore filters, so the results are checked again.
    let spares_answered = stale.protocol != Protocol::Udp;
    if spares_answered {
        message.attribute(STATUS, &0u32.to_be_bytes());
        message.attribute(STATUS_MASK, &SEEN_REPLY.to_be_bytes());
    }

    // In a tuple, attribute 1 has the addresses. Attribute 2 has the protocol (1), the source port
    // (2) and the destination port (3).
    let (source, destination) = if family == Family::V4 { (1, 2) } else { (3, 4) };
    let mut found = HashSet::new();
    list(socket, &message.finish(1), |connection| {
        if find(connection, &[ORIGINAL, 2, 1]) != Some(&protocol[..])
            || (spares_answered && !is_unanswered(connection))
        {
            return;
        }

        let endpoint = |direction, address, port| {
            let port =
                u16::from_be_bytes(find(connection, &[direction, 2, port])?.try_into().ok()?);
            Some(SocketAddr::new(
                ip(find(connection, &[direction, 1, address])?)?,
                port,
            ))
        };
        let flow = endpoint(ORIGINAL, destination, 3).zip(endpoint(ANSWER, source, 2));
        if flow.is_some_and(|(destination, backend)| stale.contains(destination, backend)) {
            found.extend(find(connection, &[ORIGINAL]).map(<[u8]>::to_vec));
        }
    })?;
    Ok(found)
}

fn is_unanswered(connection: &[u8]) -> bool {
    let status = find(connection, &[STATUS]).and_then(|status| status.try_into().ok());
    status.is_some_and(|status| u32::from_be_bytes(status) & SEEN_REPLY == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::services::{Backend, Frontend, Origin, Target};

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
        let stale = Stale::new(Family::V4, Protocol::Udp, &removed, &added);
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

    #[test]
    fn only_a_new_frontend_loses_its_flows_to_unknown_backends() {
        let choice = choice("0.0.0.0:53", "10.244.0.4:53");
        let Element::Choice(frontend, ..) = choice else {
            unreachable!()
        };
        let added = [Element::Frontend(frontend, Target::Refuse), choice];
        let is_stale = |removed: &[Element], backend: &str| {
            let stale = Stale::new(Family::V4, Protocol::Udp, removed, &added);
            stale.contains("127.0.0.1:53".parse().unwrap(), backend.parse().unwrap())
        };

        assert!(is_stale(&[], "10.244.0.3:53"));
        assert!(!is_stale(&[], "10.244.0.4:53"));

        let replaced = [Element::Frontend(frontend, Target::Drop)];
        assert!(!is_stale(&replaced, "10.244.0.3:53"));
    }
}
