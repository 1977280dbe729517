//! Ports for a child process that is about to start.
//!
//! A port from `bind(0)` is free only for an instant: the kernel gives it to the next such call, or
//! to any outgoing connection. These lie below the ephemeral range and the node ports, and each is
//! reserved among all processes that use this module.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

const PORTS: Range<u16> = 12_000..30_000;

/// A free port that no other caller gets while this process lives.
///
/// # Errors
/// If none is left, or no socket can be opened.
pub fn reserve() -> io::Result<u16> {
    // Processes start apart, so that a port rests between its users.
    let first = std::process::id() as usize * 101 % PORTS.len();

    for port in PORTS.cycle().skip(first).take(PORTS.len()) {
        match claim(port) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            claimed => return claimed.map(|()| port),
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// Reserves a given port in the same way.
///
/// # Errors
/// If it is in use or reserved, or needs root.
pub fn claim(port: u16) -> io::Result<()> {
    let name = SocketAddr::from_abstract_name(format!("kontiki-port-{port}"))?;
    let claim = UnixDatagram::bind_addr(&name)?;
    // Only a test: the child binds the port itself.
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;

    // The kernel releases it when the process ends.
    std::mem::forget(claim);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_reserved_once_although_nothing_listens_on_it() {
        let (first, second) = (reserve().unwrap(), reserve().unwrap());

        assert_ne!(first, second);
        assert_eq!(claim(first).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
