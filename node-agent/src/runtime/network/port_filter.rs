//! Lets a pod's port carry only that pod's frames, whatever its capabilities are.
//!
//! The filters are classic BPF in the port's traffic control. They go with the port, need no agent,
//! and no reload of a firewall touches them. nf_tables has none of these properties, and eBPF would
//! need privileges that a cluster in a user namespace lacks.

use std::io;
use std::net::IpAddr;

use kontiki_rules::network::octets;
use libc::sock_filter;

use super::netlink::{Netlink, Passage};

// Offsets in an Ethernet frame. The kernel has already removed a VLAN tag.
const DESTINATION_MAC: u32 = 0;
const SOURCE_MAC: u32 = 6;
const ETHER_TYPE: u32 = 12;
const ARP_SENDER_MAC: u32 = 22;
const ARP_SENDER: u32 = 28;
const IPV4_SOURCE: u32 = 26;
const IPV6_NEXT_HEADER: u32 = 20;
const IPV6_HOP_LIMIT: u32 = 21;
const IPV6_SOURCE: u32 = 22;
const ICMPV6_TYPE: u32 = 54;
const ADVERTISED_TARGET: u32 = 62;

const IPV4: [u8; 2] = [0x08, 0x00];
const ARP: [u8; 2] = [0x08, 0x06];
const IPV6: [u8; 2] = [0x86, 0xdd];
const ICMPV6: u8 = 58;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
/// Hop-by-hop options, routing, fragment, authentication and destination options.
const EXTENSION_HEADERS: [u8; 5] = [0, 43, 44, 51, 60];

/// `TC_ACT_UNSPEC`, with which the filters of other programs still run.
const ADMIT: sock_filter = instruction(libc::BPF_RET | libc::BPF_K, u32::MAX);
/// `TC_ACT_SHOT`.
const DROP: sock_filter = instruction(libc::BPF_RET | libc::BPF_K, 2);

type Program = Vec<sock_filter>;

/// What a pod may call itself, and whom it may talk to.
pub(crate) struct PortFilter<'a> {
    pub mac: [u8; 6],
    pub addresses: &'a [IpAddr],
    pub gateway_mac: [u8; 6],
}

impl PortFilter<'_> {
    /// Keeps the filters that the port has already, because its pod may have changed its MAC since.
    ///
    /// # Errors
    /// `NotFound` if the kernel lacks `sch_ingress` or `cls_bpf`.
    pub(crate) fn attach(&self, netlink: &mut Netlink, port: u32) -> io::Result<()> {
        netlink.add_filter_hooks(port)?;
        netlink.add_filter(port, Passage::Ingress, &self.sent())?;
        netlink.add_filter(port, Passage::Egress, &self.received())
    }

    /// A load beyond the end of a frame admits it. The MACs are checked by then, and the kernel
    /// drops a packet that is too short for its addresses.
    fn sent(&self) -> Program {
        // A frame for a neighbour would be bridged, past the checks of routed packets.
        let mut program = unless_multicast(require(DESTINATION_MAC, &self.gateway_mac));
        program.extend(require(SOURCE_MAC, &self.mac));

        let mut admit = |kind: [u8; 2], checks: &[Program]| {
            let body = [checks.concat(), vec![ADMIT]].concat();
            program.extend(when(ETHER_TYPE, &kind, body));
        };
        for address in self.addresses {
            let own = octets(*address);
            if address.is_ipv4() {
                admit(IPV4, &[require(IPV4_SOURCE, &own)]);
                let sender_mac = require(ARP_SENDER_MAC, &self.mac);
                admit(ARP, &[sender_mac, require(ARP_SENDER, &own)]);
            } else {
                admit(IPV6, &[require(IPV6_SOURCE, &own), discovery(&own)]);
            }
        }

        program.push(DROP);
        program
    }

    /// The bridge floods a frame to all ports once it has forgotten where its pod is.
    fn received(&self) -> Program {
        let mut program = unless_multicast(require(DESTINATION_MAC, &self.mac));
        program.push(ADMIT);
        program
    }
}

/// Drops advertisements of another address. Neighbour discovery counts only with the hop limit 255,
/// and its other claims need a link-local source (RFC 4861, 6.1.2 and 8.1).
fn discovery(own: &[u8]) -> Program {
    // They would move the message away from its offset.
    let mut checks: Program = EXTENSION_HEADERS
        .into_iter()
        .flat_map(|header| when(IPV6_NEXT_HEADER, &[header], vec![DROP]))
        .collect();

    let target = require(ADVERTISED_TARGET, own);
    let advertisement = when(ICMPV6_TYPE, &[NEIGHBOUR_ADVERTISEMENT], target);
    checks.extend(when(IPV6_NEXT_HEADER, &[ICMPV6], advertisement));
    when(IPV6_HOP_LIMIT, &[u8::MAX], checks)
}

/// Drops a frame that has other bytes at this offset.
fn require(offset: u32, bytes: &[u8]) -> Program {
    let words = (offset..).step_by(4).zip(bytes.chunks(4));
    let check = |(offset, word): (u32, &[u8])| {
        let skip_drop = sock_filter {
            jt: 1,
            ..compare(word)
        };
        [load(offset, word.len()), skip_drop, DROP]
    };
    words.flat_map(check).collect()
}

/// Runs `body` only for a frame with these one, two or four bytes.
fn when(offset: u32, bytes: &[u8], body: Program) -> Program {
    let skip_body = sock_filter {
        jf: length(&body),
        ..compare(bytes)
    };
    [vec![load(offset, bytes.len()), skip_body], body].concat()
}

fn unless_multicast(body: Program) -> Program {
    let skip_body = sock_filter {
        jt: length(&body),
        ..instruction(libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K, 1)
    };
    [vec![load(DESTINATION_MAC, 1), skip_body], body].concat()
}

fn length(body: &[sock_filter]) -> u8 {
    u8::try_from(body.len()).expect("invariant: a jump is short")
}

fn load(offset: u32, bytes: usize) -> sock_filter {
    let size = match bytes {
        1 => libc::BPF_B,
        2 => libc::BPF_H,
        4 => libc::BPF_W,
        _ => unreachable!("invariant: a field has the size of a load"),
    };
    instruction(libc::BPF_LD | size | libc::BPF_ABS, offset)
}

fn compare(bytes: &[u8]) -> sock_filter {
    let value = bytes
        .iter()
        .fold(0, |high, byte| high << 8 | u32::from(*byte));
    instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, value)
}

const fn instruction(code: u32, k: u32) -> sock_filter {
    sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k,
    }
}

#[cfg(test)]
mod tests;
