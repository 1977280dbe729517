//! The rules with which a stale node keeps its old routes and policies from doing harm.
//!
//! They refuse only what may have changed hands: the ports of Services, and the addresses of other
//! nodes' pods. Open connections go on, since they have found their peer in time. UDP has none.
//!
//! The table has no owner, with which `nft -f` could not load a saved ruleset. So the data plane
//! checks regularly that the table exists exactly while it is wanted.

use std::collections::BTreeSet;
use std::io;

use kontiki_rules::network::{Family, Network};

use super::mirror::Mirror;
use crate::network::services::Protocol;
use crate::network::services::kernel::{REFUSE, commit, create_refusal, protocol_number};
use crate::network::services::objects::Objects;
use crate::runtime::network::interlock::ISOLATED;
use crate::runtime::network::nftables::Side::{self, Destination, Source};
use crate::runtime::network::nftables::{
    Element, ElementValue, Expression as E, Field, Hook, Socket, Transaction, Value, Verdict,
    connection_has, enclosing_network, has_mark, has_table, is_answer, is_protocol, network_key,
};
use crate::runtime::network::{kernel_families, quarantine_table_name};

/// The set with the ranges of other nodes' pods.
const OTHERS: &str = "others";
const FROM_OTHERS: &str = "from-others";
const TO_OTHERS: &str = "to-others";
const TO_PODS: &str = "to-pods";
const SERVICE_PORTS: &str = "service-ports";

// From linux/netfilter/nf_conntrack_common.h.
const ESTABLISHED_OR_RELATED: u32 = 1 << 1 | 1 << 2;
const DNAT: u32 = 1 << 5;

/// How much a node refuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// Node ports, load balancers and external IPs, but not the ports of single pods.
    OutsideClients,
    /// Also connections to other nodes' pods, and from them to pods with a policy.
    OtherNodes,
}

/// What the rules are made of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rules {
    extent: Extent,
    own: BTreeSet<Network>,
    others: BTreeSet<Network>,
    service_ports: BTreeSet<(Protocol, u16)>,
}

impl Rules {
    pub(super) fn new(extent: Extent, mirror: &Mirror) -> Self {
        let parse = |ranges: &[String]| ranges.iter().filter_map(|it| Network::parse(it)).collect();
        Self {
            extent,
            own: parse(&mirror.peers.own_ranges),
            others: parse(&mirror.peers.ranges),
            service_ports: mirror.services.read(outside_ports),
        }
    }
}

/// The ports at which clients outside reach Services.
fn outside_ports(objects: &Objects) -> BTreeSet<(Protocol, u16)> {
    let mut ports = BTreeSet::new();
    for spec in objects.services().filter_map(|it| it.spec.as_ref()) {
        let has_address = spec.type_.as_deref() == Some("LoadBalancer")
            || spec.external_ips.as_ref().is_some_and(|it| !it.is_empty());

        for port in spec.ports.iter().flatten() {
            let protocol = Protocol::parse(port.protocol.as_deref());
            let numbers = [port.node_port, has_address.then_some(port.port)];
            let numbers = numbers.into_iter().flatten();
            ports.extend(numbers.filter_map(|it| Some((protocol, u16::try_from(it).ok()?))));
        }
    }
    ports
}

/// One agent's tables, one for each address family.
pub(super) struct Quarantine {
    table: String,
    written: Option<Rules>,
    socket: Option<Socket>,
}

impl Quarantine {
    pub(super) fn new(bridge: &str) -> Self {
        Self {
            table: quarantine_table_name(bridge),
            written: None,
            socket: None,
        }
    }

    /// Writes or removes the tables, unless the kernel has what is wanted.
    pub(super) fn keep(&mut self, wanted: Option<Rules>) -> io::Result<()> {
        if self.written == wanted && self.exists() == wanted.is_some() {
            return Ok(());
        }

        for family in kernel_families() {
            let mut transaction = Transaction::new(family, &self.table);
            transaction.delete_table();
            if let Some(rules) = &wanted {
                write(&mut transaction, rules);
            }
            commit(transaction, &mut self.socket)?;
        }
        self.written = wanted;
        Ok(())
    }

    /// Without nf_tables, there is no table.
    fn exists(&mut self) -> bool {
        self.socket = self.socket.take().or_else(|| Socket::open().ok());
        let exists = |socket| has_table(socket, Family::V4, &self.table).unwrap_or(false);
        self.socket.as_ref().is_some_and(exists)
    }
}

fn write(transaction: &mut Transaction<'_>, rules: &Rules) {
    transaction.create_table();
    let family = transaction.family;
    let Some(&own) = rules.own.iter().find(|own| own.family() == family) else {
        return;
    };

    create_refusal(transaction);
    refuse_others(transaction, &rules.others);
    transaction.create_chain(TO_PODS, None);
    transaction.add_rule(TO_PODS, &[E::Within(Destination, own), goto(REFUSE)]);
    transaction.add_rule(TO_PODS, &[goto(TO_OTHERS)]);
    refuse_ports(transaction, &rules.service_ports);

    let is_translated = connection_has(libc::NFT_CT_STATUS, DNAT);
    create_hook(transaction, "forwarded", libc::NF_INET_FORWARD);
    let from_outside = [E::Outside(Source, own), jump(SERVICE_PORTS)];
    transaction.add_rule("forwarded", &[&is_translated[..], &from_outside].concat());

    if rules.extent == Extent::OtherNodes {
        // Not only through Services: DNS and egress policies are as old as they are.
        transaction.add_rule("forwarded", &[E::Within(Source, own), jump(TO_OTHERS)]);
        let is_isolated = has_mark(ISOLATED);
        transaction.add_rule(
            "forwarded",
            &[&is_isolated[..], &[jump(FROM_OTHERS)]].concat(),
        );

        // Only through Services: an API server on this machine knows the present addresses.
        create_hook(transaction, "own", libc::NF_INET_LOCAL_OUT);
        transaction.add_rule("own", &[&is_translated[..], &[jump(TO_OTHERS)]].concat());
    }
}

fn refuse_others(transaction: &mut Transaction<'_>, others: &BTreeSet<Network>) {
    let family = transaction.family;
    let others = others.iter().filter(|range| range.family() == family);
    let element = |range: &Network| Element {
        set: OTHERS,
        key: network_key(*range),
        value: ElementValue::Nothing,
    };
    transaction.create_set(OTHERS, &[Field::Address; 2], &Value::Nothing);
    transaction.add_elements(&others.clone().map(element).collect::<Vec<_>>());

    let lengths: BTreeSet<u8> = others.map(|range| range.prefix_length()).collect();
    let mut create_chain = |chain: &str, side: Side| {
        transaction.create_chain(chain, None);
        for length in &lengths {
            let range = enclosing_network(side, *length, transaction.width());
            let lookup = E::Lookup {
                set: OTHERS,
                from: 0,
                to: None,
            };
            transaction.add_rule(chain, &[&range[..], &[lookup, goto(REFUSE)]].concat());
        }
    };
    create_chain(FROM_OTHERS, Source);
    create_chain(TO_OTHERS, Destination);
}

/// One rule for each port, because `nft` cannot read a connection's port in a key.
fn refuse_ports(transaction: &mut Transaction<'_>, ports: &BTreeSet<(Protocol, u16)>) {
    transaction.create_chain(SERVICE_PORTS, None);
    for (protocol, port) in ports {
        let protocol = protocol_number(*protocol);
        let port = port.to_be_bytes();
        let is_port = [
            E::OriginalPort { to: 0 },
            E::Equal {
                from: 0,
                value: &port,
            },
        ];
        let rule = [&is_protocol(&protocol)[..], &is_port, &[goto(TO_PODS)]].concat();
        transaction.add_rule(SERVICE_PORTS, &rule);
    }
}

/// Creates a chain that lets answers and open connections pass.
fn create_hook(transaction: &mut Transaction<'_>, chain: &str, point: i32) {
    let hook = Hook {
        kind: "filter",
        point,
        // Before the interlock clears its mark.
        priority: libc::NF_IP_PRI_FILTER - 1,
    };
    transaction.create_chain(chain, Some(&hook));

    let accept = [E::Verdict(Verdict::Accept)];
    transaction.add_rule(chain, &[&is_answer()[..], &accept].concat());

    let udp = protocol_number(Protocol::Udp);
    let is_not_udp = [
        E::Meta {
            key: libc::NFT_META_L4PROTO,
            to: 0,
        },
        E::Different {
            from: 0,
            value: &udp[..1],
        },
    ];
    let is_open = connection_has(libc::NFT_CT_STATE, ESTABLISHED_OR_RELATED);
    transaction.add_rule(chain, &[&is_not_udp[..], &is_open, &accept].concat());
}

fn goto(chain: &str) -> E<'static> {
    E::Verdict(Verdict::Goto(chain.to_owned()))
}

fn jump(chain: &str) -> E<'static> {
    E::Verdict(Verdict::Jump(chain.to_owned()))
}

#[cfg(test)]
mod tests;
