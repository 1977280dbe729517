//! Holds a virtual address on one of the machine's links, so that its own ports are open there.
//!
//! The address has a short lifetime, which is renewed. So the kernel removes it when its holder is
//! killed or frozen.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;

use super::{Netlink, announce};
use crate::runtime::limits::VIRTUAL_ADDRESS_LIFETIME;

/// Renewals in each lifetime.
const RENEWALS: u32 = 4;

/// Removes the address on drop.
struct Held {
    netlink: Netlink,
    interface: u32,
    address: IpAddr,
}

impl Drop for Held {
    fn drop(&mut self) {
        // If this fails, it expires.
        let _ = self
            .netlink
            .delete_host_address(self.interface, self.address);
    }
}

/// Holds and announces an IPv4 address until the future is dropped.
///
/// # Errors
/// If no link has the address's network, if the machine has the address for good, or without
/// `CAP_NET_ADMIN`.
pub async fn hold_address(address: IpAddr) -> io::Result<Infallible> {
    let mut netlink = Netlink::open()?;
    // A host address is one of an earlier holder on this machine.
    let mut links = netlink.addresses()?;
    links.retain(|own| own.network.first() != address);
    let link = links.iter().find(|own| own.network.contains(address));
    let link =
        link.ok_or_else(|| io::Error::other("no link of this machine has the address's network"))?;
    if links.iter().any(|own| own.address == address) {
        return Err(io::Error::other(
            "it is one of this machine's own addresses",
        ));
    }

    let mut held = Held {
        netlink,
        interface: link.interface,
        address,
    };
    let renewing = async {
        loop {
            held.netlink
                .add_host_address(held.interface, address, VIRTUAL_ADDRESS_LIFETIME)?;
            tokio::time::sleep(VIRTUAL_ADDRESS_LIFETIME / RENEWALS).await;
        }
    };

    tokio::select! {
        // The address must be here before the neighbours hear of it.
        biased;
        failure = renewing => failure,
        failure = announce(address) => failure,
    }
}
