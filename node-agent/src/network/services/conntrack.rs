//! Makes the kernel forget connections.
//!
//! UDP has no connections that end. So the kernel would send a client's datagrams to the same endpoint for as long as
//! the client goes on, even after the endpoint is gone.

use std::collections::HashSet;
use std::io;

use kontiki_rules::network::{Family, octets};

use super::{Backend, Frontend};
use crate::runtime::network::netlink::{Encoder, NESTED, code, find};
use crate::runtime::network::nftables::{Socket, list, netfilter_message, transact};

// From linux/netfilter/nfnetlink_conntrack.h.
const GET: i32 = 1;
const DELETE: i32 = 2;
const ORIGINAL: u16 = 1;
const ANSWER: u16 = 2;
const FILTER: u16 = 25;
const FILTER_PROTOCOL: u32 = 1 << 3;

/// Address and port, in network byte order.
type Place = (Vec<u8>, Vec<u8>);

/// Forgets the datagrams to each frontend that went to its backend. The next one is routed like the first.
pub(crate) fn forget_datagrams(
    socket: &Socket,
    family: Family,
    gone: impl Iterator<Item = (Frontend, Backend)>,
) -> io::Result<()> {
    let place = |address, port: u16| (octets(address), port.to_be_bytes().to_vec());
    let gone = gone.map(|(from, to)| (place(from.address, from.port), place(to.address, to.port)));
    let gone: HashSet<(Place, Place)> = gone.collect();
    if gone.is_empty() {
        return Ok(());
    }
    // Older kernels, such as that of Debian 12, delete only single connections.
    for connection in connections(socket, family, &gone)? {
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
    netfilter_message(libc::NFNL_SUBSYS_CTNETLINK << 8 | kind, flags, code(family).into(), 0)
}

/// What identifies the clients' connections. One request for all, because the kernel walks its whole table for each.
fn connections(socket: &Socket, family: Family, gone: &HashSet<(Place, Place)>) -> io::Result<Vec<Vec<u8>>> {
    let mut message = request(GET, libc::NLM_F_DUMP, family);
    let udp = [libc::IPPROTO_UDP.to_ne_bytes()[0]];
    for direction in [ORIGINAL, ANSWER] {
        message.nested(direction | NESTED, |tuple| tuple.nested(2 | NESTED, |ports| ports.attribute(1, &udp)));
    }
    message.nested(FILTER | NESTED, |filter| {
        filter.attribute(1, &FILTER_PROTOCOL.to_ne_bytes());
        filter.attribute(2, &FILTER_PROTOCOL.to_ne_bytes());
    });
    let (source, destination) = if family == Family::V4 { (1, 2) } else { (3, 4) };
    let mut found = Vec::new();
    list(socket, &message.finish(1), |connection| {
        let field = |path: [u16; 3]| find(connection, &path).unwrap_or_default().to_vec();
        let frontend = (field([ORIGINAL, 1, destination]), field([ORIGINAL, 2, 3]));
        let node_port = (octets(family.unspecified()), frontend.1.clone());
        let backend = (field([ANSWER, 1, source]), field([ANSWER, 2, 2]));
        let is_gone = gone.contains(&(frontend, backend.clone())) || gone.contains(&(node_port, backend));
        if is_gone && field([ORIGINAL, 2, 1]) == udp {
            found.extend(find(connection, &[ORIGINAL]).map(<[u8]>::to_vec));
        }
    })?;
    Ok(found)
}
