//! The sockets that wait for clients on this machine, from `/proc/net`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::IpAddr;

use kontiki_rules::network::Protocol;
use kontiki_rules::owners::Port;

const LISTENING: &str = "0A";
/// The state of a UDP socket without a peer.
const UNCONNECTED: &str = "07";

pub(super) fn of_this_machine() -> io::Result<BTreeSet<Port>> {
    let mut ports = BTreeSet::new();
    for (name, protocol, state) in [
        ("tcp", Protocol::Tcp, LISTENING),
        ("tcp6", Protocol::Tcp, LISTENING),
        ("udp", Protocol::Udp, UNCONNECTED),
        ("udp6", Protocol::Udp, UNCONNECTED),
    ] {
        let file = match File::open(format!("/proc/thread-self/net/{name}")) {
            // The kernel has no IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };

        for line in BufReader::new(file).lines().skip(1) {
            match parse(&line?, protocol, state) {
                Some(port) => drop(ports.insert(port)),
                // The listeners come first, and a million connections may follow.
                None if protocol == Protocol::Tcp => break,
                None => {}
            }
        }
    }
    Ok(ports)
}

/// The local end of a socket, if it has that state.
fn parse(line: &str, protocol: Protocol, state: &str) -> Option<Port> {
    let mut fields = line.split_whitespace();
    let (address, number) = fields.nth(1)?.split_once(':')?;
    fields.nth(1).filter(|found| *found == state)?;

    // The kernel prints each four bytes as a number, in the machine's byte order.
    let mut octets = Vec::new();
    for at in (0..address.len()).step_by(8) {
        let word = u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?;
        octets.extend(word.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(octets) {
        Ok(octets) => IpAddr::from(octets),
        Err(octets) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?).to_canonical(),
    };

    Some(Port {
        protocol,
        number: u16::from_str_radix(number, 16).ok()?,
        address,
    })
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn sockets_that_wait_are_listed_and_those_with_a_peer_are_not() {
        let listener = TcpListener::bind("127.0.0.77:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let waiting = UdpSocket::bind("127.0.0.77:0").unwrap();
        let connected = UdpSocket::bind("127.0.0.77:0").unwrap();
        connected.connect(waiting.local_addr().unwrap()).unwrap();

        let is_listed = |protocol, socket: io::Result<SocketAddr>| {
            let socket = socket.unwrap();
            let port = Port {
                protocol,
                number: socket.port(),
                address: socket.ip(),
            };
            // Sockets that close meanwhile can make the kernel skip a line.
            (0..3).any(|_| of_this_machine().unwrap().contains(&port))
        };

        assert!(is_listed(Protocol::Tcp, listener.local_addr()));
        assert!(is_listed(Protocol::Udp, waiting.local_addr()));
        assert!(!is_listed(Protocol::Tcp, client.local_addr()));
        assert!(!is_listed(Protocol::Udp, connected.local_addr()));
    }
}
