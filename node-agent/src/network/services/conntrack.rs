//! Makes the kernel forget connections.
//!
//! UDP has no connections that end. So the kernel would send a client's datagrams to the same endpoint for as long as
//! the client goes on, even after the endpoint is gone.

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
const FILTER_SOURCE_PORT: u32 = 1 << 4;
const FILTER_DESTINATION_PORT: u32 = 1 << 5;

/// Forgets the datagrams to `frontend` that went to `backend`. The next one is routed like the first.
pub(crate) fn forget_datagrams(socket: &Socket, frontend: &Frontend, backend: &Backend) -> io::Result<()> {
    // Older kernels, such as that of Debian 12, delete only single connections.
    for connection in connections(socket, frontend, backend)? {
        let mut message = request(DELETE, libc::NLM_F_ACK, backend);
        message.attribute(ORIGINAL | NESTED, &connection);
        match transact(socket, &message.finish(1), 1) {
            // It has ended meanwhile.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
            result => result?,
        }
    }
    Ok(())
}

fn request(kind: i32, flags: i32, backend: &Backend) -> Encoder {
    netfilter_message(libc::NFNL_SUBSYS_CTNETLINK << 8 | kind, flags, code(Family::of(backend.address)).into(), 0)
}

/// What identifies the clients' connections to `frontend` that go to `backend`.
fn connections(socket: &Socket, frontend: &Frontend, backend: &Backend) -> io::Result<Vec<Vec<u8>>> {
    let mut message = request(GET, libc::NLM_F_DUMP, backend);
    let protocol = [libc::IPPROTO_UDP.to_ne_bytes()[0]];
    let (original, answer) = (FILTER_PROTOCOL | FILTER_DESTINATION_PORT, FILTER_PROTOCOL | FILTER_SOURCE_PORT);
    message.nested(ORIGINAL | NESTED, |tuple| {
        tuple.nested(2 | NESTED, |ports| {
            ports.attribute(1, &protocol);
            ports.attribute(3, &frontend.port.to_be_bytes());
        });
    });
    message.nested(ANSWER | NESTED, |tuple| {
        tuple.nested(2 | NESTED, |ports| {
            ports.attribute(1, &protocol);
            ports.attribute(2, &backend.port.to_be_bytes());
        });
    });
    message.nested(FILTER | NESTED, |filter| {
        filter.attribute(1, &original.to_ne_bytes());
        filter.attribute(2, &answer.to_ne_bytes());
    });
    // The kernel filters by port only, because some versions invert the comparison of IPv6 addresses.
    let (source, destination) = if backend.address.is_ipv4() { (1, 2) } else { (3, 4) };
    let mut found = Vec::new();
    list(socket, &message.finish(1), |connection| {
        let has = |tuple, field, address| find(connection, &[tuple, 1, field]) == Some(&octets(address));
        let is_to_frontend = frontend.address.is_unspecified() || has(ORIGINAL, destination, frontend.address);
        if is_to_frontend && has(ANSWER, source, backend.address) {
            found.extend(find(connection, &[ORIGINAL]).map(<[u8]>::to_vec));
        }
    })?;
    Ok(found)
}
