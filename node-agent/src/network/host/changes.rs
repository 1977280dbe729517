//! Decides which notifications of the kernel call for a repair.
//!
//! The agent's own repairs cause notifications too. They must not count, or repairs would never
//! end.

use std::net::IpAddr;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::AddressScope;
use netlink_packet_route::link::LinkFlags;
use netlink_packet_route::route::RouteType;

use crate::runtime::network::netlink::{
    Link, PROTOCOL, find, ip, split_address, split_link, split_route, text,
};
use crate::runtime::network::nftables::TABLE_NAME;
use crate::runtime::network::{is_port, table_name};

/// What has to be looked at.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Changed {
    pub own_rules: bool,
    pub firewall: bool,
    pub links: bool,
}

impl Changed {
    /// A notification of nf_tables about a change by another program.
    pub(super) fn add_rule_change(&mut self, kind: u16, message: &[u8], bridge: &str) {
        let kind = i32::from(kind & 0xff);
        // It only marks the end of a transaction, and names no table.
        if kind == libc::NFT_MSG_NEWGEN {
            return;
        }

        // Attributes follow a `struct nfgenmsg`.
        let table = message
            .get(4..)
            .and_then(|attributes| find(attributes, &[TABLE_NAME]));
        let Some(table) = table else {
            return;
        };

        match text(table).strip_prefix(&table_name(bridge)) {
            Some("" | "_services" | "_policies" | "_interlock") => self.own_rules = true,
            // Programs such as fail2ban change their sets all the time.
            _ => {
                self.firewall |=
                    ![libc::NFT_MSG_NEWSETELEM, libc::NFT_MSG_DELSETELEM].contains(&kind)
            }
        }
    }

    /// A notification of rtnetlink. `node` is the node's address.
    pub(super) fn add_link_change(&mut self, kind: u16, message: &[u8], node: IpAddr) {
        self.links |= match kind {
            libc::RTM_NEWLINK => Link::parse(message)
                .is_some_and(|link| !is_port(&link.name) || is_detached(&link, message)),
            libc::RTM_DELLINK => Link::parse(message).is_some_and(|link| !is_port(&link.name)),
            // Routes through a link that was down need its address.
            libc::RTM_NEWADDR => split_address(message)
                .is_some_and(|(_, rest)| find(rest, &[libc::IFA_LOCAL]).and_then(ip) == Some(node)),
            libc::RTM_DELADDR => {
                split_address(message).is_some_and(|(header, _)| header.scope != AddressScope::Link)
            }
            // The default route decides about the MTU.
            libc::RTM_NEWROUTE => split_route(message).is_some_and(|(route, _)| {
                route.address_family == AddressFamily::Inet && route.destination_prefix_length == 0
            }),
            libc::RTM_DELROUTE => split_route(message).is_some_and(|(route, rest)| {
                u8::from(route.protocol) == PROTOCOL
                    || (route.kind == RouteType::Unicast && !is_link_local(rest))
            }),
            _ => false,
        };
    }
}

/// Whether a pod's veth has left the bridge while it is up, or has just been set down while its
/// pod runs.
fn is_detached(port: &Link, message: &[u8]) -> bool {
    // `ifi_change` has further bits when the kernel creates or deletes an interface.
    let changed = split_link(message).map(|(header, _)| header.change_mask);
    let is_set_down = !port.is_up && !port.is_retired && changed == Some(LinkFlags::Up);
    is_set_down || (port.is_up && port.bridge.is_none())
}

fn is_link_local(attributes: &[u8]) -> bool {
    find(attributes, &[libc::RTA_DST]).is_some_and(|destination| {
        destination.len() == 16 && destination.starts_with(&[0xfe, 0x80])
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::network::netlink::Encoder;

    fn message(header: &[u8], attribute: u16, value: &str) -> Vec<u8> {
        let mut message = Encoder::unacknowledged(0, 0);
        message.raw(header);
        message.string(attribute, value);
        message.finish(0).split_off(16)
    }

    #[test]
    fn only_changes_of_the_agents_tables_damage_its_rules() {
        for (kind, table, own_rules, firewall) in [
            (libc::NFT_MSG_DELTABLE, "kontiki_br0", true, false),
            (
                libc::NFT_MSG_DELSETELEM,
                "kontiki_br0_policies",
                true,
                false,
            ),
            (libc::NFT_MSG_DELTABLE, "kontiki_br01", false, true),
            (libc::NFT_MSG_NEWCHAIN, "filter", false, true),
            (libc::NFT_MSG_NEWSETELEM, "f2b-table", false, false),
            (libc::NFT_MSG_NEWGEN, "kontiki_br0", false, false),
        ] {
            let mut changed = Changed::default();
            changed.add_rule_change(kind as u16, &message(&[0; 4], TABLE_NAME, table), "br0");
            assert_eq!(
                changed,
                Changed {
                    own_rules,
                    firewall,
                    links: false
                },
                "{kind} {table}"
            );
        }
    }

    #[test]
    fn the_link_of_a_pod_needs_repair_only_if_it_is_set_down() {
        let (new, up) = (u32::MAX, libc::IFF_UP.cast_unsigned());
        for (kind, name, change, expected) in [
            (libc::RTM_NEWLINK, "kp0123456789ab", new, false),
            (libc::RTM_DELLINK, "kp0123456789ab", new, false),
            (libc::RTM_NEWLINK, "kp0123456789ab", up, true),
            (libc::RTM_NEWLINK, "eth0", 0, true),
            (libc::RTM_DELLINK, "br0", new, true),
        ] {
            let header = [&[0; 12][..], &change.to_ne_bytes()].concat();
            let mut changed = Changed::default();
            changed.add_link_change(
                kind,
                &message(&header, libc::IFLA_IFNAME, name),
                IpAddr::from([10, 0, 0, 2]),
            );
            assert_eq!(changed.links, expected, "{kind} {name} {change:x}");
        }
    }
}
