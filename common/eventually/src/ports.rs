//! Ports for a program that a test is about to start.
//!
//! A port from `bind(0)` is free only for an instant: the kernel gives it to the next such call, or
//! to any outgoing connection. These lie below the ephemeral range and the node ports, and each is
//! claimed among all test processes.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

const PORTS: Range<u16> = 12_000..30_000;

/// A port that no other test gets while this process lives.
///
/// # Panics
/// If none is left.
pub fn free_port() -> u16 {
    // Processes start apart, so that a port rests between its users.
    let first = std::process::id() as usize * 101 % PORTS.len();
    let mut ports = PORTS.cycle().skip(first).take(PORTS.len());
    ports
        .find(|port| claim(*port).is_ok())
        .expect("a port is free")
}

fn claim(port: u16) -> std::io::Result<()> {
    let name = SocketAddr::from_abstract_name(format!("kontiki-test-port-{port}"))?;
    let claim = UnixDatagram::bind_addr(&name)?;
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;

    // The kernel releases it when the process ends.
    std::mem::forget(claim);
    Ok(())
}
