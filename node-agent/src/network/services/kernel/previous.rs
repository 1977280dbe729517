//! Reads where an earlier agent's rules have led. The kernel is the only record of that, and its
//! flows go on even if their Service has gone meanwhile.

use std::io;

use kontiki_rules::network::Family;

use super::{CHOICES, FIRST_OUTSIDE, protocol_number};
use crate::network::services::table::Element;
use crate::network::services::{Backend, Frontend, Origin, Protocol};
use crate::runtime::network::netlink::ip;
use crate::runtime::network::nftables::{Socket, list_map};

/// Returns the table's [`Element::Choice`]s, or nothing without a table.
pub(super) fn choices(socket: &Socket, family: Family, table: &str) -> io::Result<Vec<Element>> {
    let mut choices = Vec::new();
    let each = |key: &[u8], value: &[u8]| choices.extend(choice(family, key, value));
    match list_map(socket, family, table, CHOICES, each) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(choices),
    }
}

/// Undoes [`super::entry`].
fn choice(family: Family, key: &[u8], value: &[u8]) -> Option<Element> {
    let address_bytes = usize::from(family.bits() / 8);
    let read_port = |bytes: &[u8]| Some(u16::from_be_bytes(*bytes.first_chunk()?));

    let (address, rest) = key.split_at_checked(address_bytes)?;
    let ([protocol, port, number], []) = rest.as_chunks::<4>() else {
        return None;
    };
    let (origin, index) = match u32::from_ne_bytes(*number) {
        number @ ..FIRST_OUTSIDE => (Origin::Inside, number),
        number => (Origin::Outside, number - FIRST_OUTSIDE),
    };
    let protocols = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
    let frontend = Frontend {
        origin,
        address: ip(address)?,
        protocol: protocols
            .into_iter()
            .find(|it| protocol_number(*it) == *protocol)?,
        port: read_port(port)?,
    };

    let (address, port) = value.split_at_checked(address_bytes)?;
    let backend = Backend {
        address: ip(address)?,
        port: read_port(port)?,
    };
    Some(Element::Choice(frontend, index, backend))
}
