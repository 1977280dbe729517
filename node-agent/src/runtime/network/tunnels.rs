//! The names of an agent's tunnels and routes to other nodes, and their removal. `network::routes`
//! writes them.

use std::io;

use kontiki_rules::network::Network;
use sha2::{Digest as _, Sha256};

use super::netlink::{Netlink, Route};

/// Linux' own default. Some virtual switches keep the official one, 4789, for themselves.
pub(crate) const VXLAN_PORT: u16 = 8472;

pub(crate) const WIREGUARD_PORT: u16 = 51820;

pub(crate) fn wireguard_name(bridge: &str) -> String {
    companion_name(bridge, "wg")
}

pub(crate) fn device_name(bridge: &str) -> String {
    companion_name(bridge, "vx")
}

/// The name of an interface has at most 15 bytes, which the bridge's may use up.
fn companion_name(bridge: &str, suffix: &str) -> String {
    if bridge.len() <= 12 {
        return format!("{bridge}-{suffix}");
    }
    let hash = Sha256::digest(bridge.as_bytes());
    format!(
        "kt{:08x}-{suffix}",
        u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
    )
}

/// Tells the routes of this machine's agents apart. The kernel prefers the lowest, and goes on to
/// the next one when an agent removes its routes.
pub(crate) fn metric(bridge: &str) -> u32 {
    let hash = Sha256::digest(bridge.as_bytes());
    1000 + u32::from(u16::from_be_bytes([hash[0], hash[1]]))
}

/// Removes the interfaces for tunnels, and the routes.
pub(super) fn remove_all(bridge: &str) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    for name in [device_name(bridge), wireguard_name(bridge)] {
        if let Some(interface) = netlink.index(&name)? {
            netlink.delete_link(interface)?;
        }
    }

    for route in netlink.routes(metric(bridge))? {
        remove_route(&mut netlink, bridge, route.destination)?;
    }
    Ok(())
}

pub(crate) fn remove_route(
    netlink: &mut Netlink,
    bridge: &str,
    destination: Network,
) -> io::Result<()> {
    match netlink.delete_route(Route {
        destination,
        metric: metric(bridge),
    }) {
        // The kernel has removed it with its interface.
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        result => result,
    }
}
