//! Keeps host names from leading the proxy to other programs on its node.
//!
//! Such a connection would come from the machine itself, which firewalls and many programs trust.
//! The proxy's own ports are exempt: `auth-url` often names a host that the same proxy serves.

#![allow(clippy::disallowed_methods)]

use std::io::ErrorKind::{AddrNotAvailable, InvalidInput, NetworkUnreachable};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};

use parking_lot::Mutex;

/// Where the proxy listens.
#[derive(Default)]
pub(super) struct OwnPorts(Mutex<Vec<SocketAddr>>);

/// The port counts as the proxy's until this is dropped.
pub(super) struct Listening<'a>(&'a OwnPorts, SocketAddr);

impl OwnPorts {
    pub(super) fn add(&self, address: SocketAddr) -> Listening<'_> {
        self.0.lock().push(address);
        Listening(self, address)
    }

    /// Whether `target` is on this machine, and not the proxy.
    pub(super) fn is_other_program(&self, target: SocketAddr) -> bool {
        let is_proxy = self.0.lock().iter().any(|own| {
            let has_family = own.is_ipv6() || target.is_ipv4();
            *own == target
                || (own.port() == target.port() && own.ip().is_unspecified() && has_family)
        });
        !is_proxy && is_local(target)
    }
}

impl Drop for Listening<'_> {
    fn drop(&mut self) {
        let Self(ports, address) = self;
        let mut ports = ports.0.lock();
        if let Some(at) = ports.iter().position(|it| it == address) {
            ports.swap_remove(at);
        }
    }
}

/// Asks the kernel for a route, which sends nothing. A successful `bind` alone would prove nothing
/// with `ip_nonlocal_bind`.
fn is_local(target: SocketAddr) -> bool {
    // IPv4 has no route from a foreign address. IPv6 prefers the destination as its source.
    let source = match target.ip() {
        IpAddr::V4(_) => target.ip(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let chosen = UdpSocket::bind((source, 0)).and_then(|socket| {
        socket.connect(target)?;
        socket.local_addr()
    });

    match chosen {
        Ok(chosen) => chosen.ip() == target.ip(),
        // Any other error, such as a lack of descriptors, must not open the node.
        Err(error) => !matches!(
            error.kind(),
            AddrNotAvailable | NetworkUnreachable | InvalidInput
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_this_machine_only_the_ports_on_which_the_proxy_listens_are_open() {
        let ports = OwnPorts::default();
        let is_closed = |target: &str| ports.is_other_program(target.parse().unwrap());
        let _one = ports.add("127.0.0.2:443".parse().unwrap());
        let all = ports.add("0.0.0.0:80".parse().unwrap());

        assert!(!is_closed("127.0.0.1:80") && !is_closed("127.0.0.2:443"));
        assert!(is_closed("127.0.0.1:22") && is_closed("127.0.0.1:443"));
        assert!(!is_closed("203.0.113.99:22"));

        drop(all);
        assert!(is_closed("127.0.0.1:80"));
    }
}
