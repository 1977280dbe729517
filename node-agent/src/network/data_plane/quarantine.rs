//! The rules with which a stale node keeps its old routes and policies from doing harm.
//!
//! They refuse only what may have changed hands: the ports of Services, and the addresses of other
//! nodes' pods. Open connections go on, since they have found their peer in time. UDP has none.
//!
//! The table has no owner, with which `nft -f` could not load a saved ruleset. So the data plane
//! checks regularly that the table exists exactly while it is wanted.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServicePort;
use kontiki_rules::network::limits::SERVICE_FRONTENDS_MAX;
use kontiki_rules::network::{Family, Network, octets};
use kontiki_rules::owners::Port;

use super::mirror::Mirror;
use crate::network::services::kernel::{REFUSE, commit, create_refusal, protocol_number};
use crate::network::services::objects::Objects;
use crate::network::services::{Protocol, load_balancer};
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
    service_ports: BTreeSet<Port>,
}

impl Rules {
    pub(super) fn new(extent: Extent, mirror: &Mirror) -> Self {
        let parse = |ranges: &[String]| ranges.iter().filter_map(|it| Network::parse(it)).collect();
        Self {
            extent,
            own: parse(&mirror.peers.own_ranges),
            others: parse(&mirror.peers.ranges),
            service_ports: mirror
                .services
                .read(|objects| outside_ports(objects, mirror.peers.own_address)),
        }
    }
}

/// The ports at which clients outside reach Services. The same number on another address may be a
/// pod's `hostPort`.
fn outside_ports(objects: &Objects, node: Option<IpAddr>) -> BTreeSet<Port> {
    let everywhere = [Family::V4, Family::V6].map(Family::unspecified);

    let mut ports = BTreeSet::new();
    for service in objects.services() {
        let is_on_nodes = load_balancer::uses_node_addresses(service);
        let mut addresses = load_balancer::own_addresses(service);
        let balanced = load_balancer::addresses(service);
        addresses.extend(balanced.filter(|it| !is_on_nodes || node.is_none_or(|own| own == *it)));

        let declared = service.spec.iter().flat_map(|spec| &spec.ports).flatten();
        let node_ports = declared
            .clone()
            .flat_map(|port| on_each(&everywhere, port, port.node_port));
        let external = declared.flat_map(|port| on_each(&addresses, port, Some(port.port)));
        ports.extend(node_ports.chain(external.take(SERVICE_FRONTENDS_MAX)));
    }
    ports
}

fn on_each<'a>(
    addresses: impl IntoIterator<Item = &'a IpAddr>,
    port: &ServicePort,
    number: Option<i32>,
) -> impl Iterator<Item = Port> {
    let protocol = Protocol::parse(port.protocol.as_deref());
    addresses.into_iter().filter_map(move |&address| {
        Some(Port {
            protocol,
            number: number?.try_into().ok()?,
            address,
        })
    })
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
fn refuse_ports(transaction: &mut Transaction<'_>, ports: &BTreeSet<Port>) {
    transaction.create_chain(SERVICE_PORTS, None);
    let family = transaction.family;
    for port in ports.iter().filter(|it| Family::of(it.address) == family) {
        let protocol = protocol_number(port.protocol);
        let number = port.number.to_be_bytes();
        let address = octets(port.address);
        let is = |value| E::Equal { from: 0, value };

        let mut rule = is_protocol(&protocol).to_vec();
        rule.extend([E::OriginalPort { to: 0 }, is(&number)]);
        if !port.address.is_unspecified() {
            rule.extend([E::OriginalAddress { to: 0 }, is(&address)]);
        }
        rule.push(goto(TO_PODS));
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
