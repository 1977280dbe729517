//! The rules at the boundary of the pod network: what leaves it gets the node's address, and nobody
//! but nodes gets in through a tunnel.
//!
//! VXLAN accepts packets from everyone who reaches the port. Pods could send some to another node,
//! behind which they would have the address of any other pod, and so get past NetworkPolicies.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use kontiki_rules::network::{Family, Network, Networks, octets};

use super::netlink::Tunnel;
use super::nftables::Side::{Destination, Source};
use super::nftables::{
    Element, ElementValue, Expression as E, Field, Hook, Socket, Transaction, Value, Verdict,
    enclosing_network, interface, network_key, protocol_and_port,
};
use super::tunnels::VXLAN_PORT;
use super::{DNS_ONLY, sysctls, table_name};

/// The ranges of all pods: first and last address.
const PODS: &str = "pods";
/// Machines at the other ends of tunnels.
const MACHINES: &str = "machines";

/// What is known about the pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Boundary {
    /// The ranges of this node's pods.
    pub(crate) own: Networks,
    pub(crate) pods: BTreeSet<Network>,
    pub(crate) machines: BTreeSet<IpAddr>,
}

impl Boundary {
    pub(super) fn alone(own: Networks) -> Self {
        Self {
            own,
            pods: own.iter().collect(),
            machines: BTreeSet::new(),
        }
    }
}

/// Creates the rules of a node that knows no other. Keeps those of an earlier agent, which may have
/// known more.
pub(crate) fn create(bridge: &str, own: Networks) -> io::Result<()> {
    match write(bridge, &Boundary::alone(own), |transaction| {
        transaction.create_new_table()
    }) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

/// Replaces all rules at once. Connections keep the addresses that they have.
pub(crate) fn replace(bridge: &str, boundary: &Boundary) -> io::Result<()> {
    write(bridge, boundary, |transaction| {
        transaction.delete_table();
        transaction.create_table();
    })
}

fn write(
    bridge: &str,
    boundary: &Boundary,
    create: impl Fn(&mut Transaction<'_>),
) -> io::Result<()> {
    let table = table_name(bridge);
    let name = interface(bridge);
    let socket = Socket::open()?;

    for own in boundary.own.iter() {
        let mut transaction = Transaction::new(own.family(), &table);
        create(&mut transaction);
        check_addresses(&mut transaction, &name, own);
        masquerade(&mut transaction, &name, own, &boundary.pods);
        if own.family() == Family::V4 {
            guard_tunnels(&mut transaction, &name, own, &boundary.machines);
        }
        transaction.commit(&socket)?;
    }
    // Only after the rules, which keep pods from the node's loopback addresses.
    sysctls::route_localnet(bridge)
}

fn element(set: &'static str, key: Vec<u8>) -> Element {
    Element {
        set,
        key,
        value: ElementValue::Nothing,
    }
}

/// Runs before Services are looked up.
fn check_addresses(transaction: &mut Transaction<'_>, bridge: &[u8; 16], own: Network) {
    let arriving = Hook {
        kind: "filter",
        point: libc::NF_INET_PRE_ROUTING,
        priority: libc::NF_IP_PRI_RAW,
    };
    transaction.create_chain("arriving", Some(&arriving));

    // `rp_filter` would do the same for IPv4, but udev and administrators reset it.
    let mut forbidden = vec![E::Outside(Source, own)];
    if own.family() == Family::V4 {
        // Only Services may lead a pod to the node's private addresses (CVE-2020-8558).
        forbidden.push(E::Within(Destination, Network::LOOPBACK));
    }
    for condition in forbidden {
        transaction.add_rule(
            "arriving",
            &[from_pods(bridge), [condition, E::Verdict(Verdict::Drop)]].concat(),
        );
    }

    // The same for the interfaces of CNI plugins, on which `portmap` sets `route_localnet`.
    if own == DNS_ONLY {
        let from_outside = [
            E::Meta {
                key: libc::NFT_META_IIFNAME,
                to: 0,
            },
            E::Different {
                from: 0,
                value: &interface("lo"),
            },
            E::Within(Destination, Network::LOOPBACK),
            E::Verdict(Verdict::Drop),
        ];
        transaction.add_rule("arriving", &from_outside);
    }
}

fn masquerade(
    transaction: &mut Transaction<'_>,
    bridge: &[u8; 16],
    own: Network,
    pods: &BTreeSet<Network>,
) {
    let family = own.family();
    let width = transaction.width();
    let ranges = pods.iter().filter(|range| range.family() == family);
    let keys = ranges
        .clone()
        .map(|range| element(PODS, network_key(*range)));
    transaction.create_set(PODS, &[Field::Address; 2], &Value::Nothing);
    transaction.add_elements(&keys.collect::<Vec<_>>());

    let leaving = Hook {
        kind: "nat",
        point: libc::NF_INET_POST_ROUTING,
        priority: libc::NF_IP_PRI_NAT_SRC,
    };
    transaction.create_chain("leaving", Some(&leaving));

    // Ranges usually have the same size, so this is one rule however many nodes there are.
    for length in ranges
        .map(|range| range.prefix_length())
        .collect::<BTreeSet<_>>()
    {
        let range = enclosing_network(Destination, length, width);
        let stays = [
            E::Lookup {
                set: PODS,
                from: 0,
                to: None,
            },
            E::Verdict(Verdict::Accept),
        ];
        transaction.add_rule("leaving", &[&range[..], &stays].concat());
    }

    let leaves = [E::Within(Source, own), E::Outside(Destination, own)];
    let elsewhere = [
        E::Meta {
            key: libc::NFT_META_OIFNAME,
            to: 0,
        },
        E::Different {
            from: 0,
            value: bridge,
        },
    ];
    transaction.add_rule(
        "leaving",
        &[&leaves[..], &elsewhere, &[E::Masquerade]].concat(),
    );
}

fn guard_tunnels(
    transaction: &mut Transaction<'_>,
    bridge: &[u8; 16],
    own: Network,
    machines: &BTreeSet<IpAddr>,
) {
    transaction.create_set(MACHINES, &[Field::Address], &Value::Nothing);
    transaction.add_elements(
        &machines
            .iter()
            .map(|machine| element(MACHINES, octets(*machine)))
            .collect::<Vec<_>>(),
    );

    let hook = |point| Hook {
        kind: "filter",
        point,
        priority: libc::NF_IP_PRI_FILTER,
    };
    let protocol = libc::IPPROTO_UDP.to_ne_bytes();
    let port = VXLAN_PORT.to_be_bytes();
    let [load_protocol, load_port] = protocol_and_port(0);
    let is_wrapped = [
        load_protocol,
        E::Equal {
            from: 0,
            value: &protocol[..1],
        },
        load_port,
        E::Equal {
            from: 1,
            value: &port,
        },
    ];
    let is_machine = |side| {
        [
            E::Address(side, 0),
            E::Lookup {
                set: MACHINES,
                from: 0,
                to: None,
            },
        ]
    };

    // After Services, which could lead there as well.
    transaction.create_chain("forwarded", Some(&hook(libc::NF_INET_FORWARD)));
    let forged = [
        &from_pods(bridge)[..],
        &is_wrapped,
        &is_machine(Destination),
        &[E::Verdict(Verdict::Drop)],
    ];
    transaction.add_rule("forwarded", &forged.concat());

    transaction.create_chain("wrapped", Some(&hook(libc::NF_INET_LOCAL_IN)));
    // Other agents and programs of the machine share the port, but not the identifier, which
    // follows the UDP header.
    let vni = Tunnel::to(own).vni.to_be_bytes();
    let load_vni = E::Header {
        offset: 12,
        length: 3,
        to: 0,
    };
    let is_for_us = [
        &is_wrapped[..],
        &[
            load_vni,
            E::Equal {
                from: 0,
                value: &vni[1..],
            },
        ],
    ]
    .concat();

    transaction.add_rule(
        "wrapped",
        &[
            &is_for_us[..],
            &is_machine(Source),
            &[E::Verdict(Verdict::Accept)],
        ]
        .concat(),
    );
    transaction.add_rule(
        "wrapped",
        &[&is_for_us[..], &[E::Verdict(Verdict::Drop)]].concat(),
    );
}

fn from_pods(bridge: &[u8; 16]) -> [E<'_>; 2] {
    [
        E::Meta {
            key: libc::NFT_META_IIFNAME,
            to: 0,
        },
        E::Equal {
            from: 0,
            value: bridge,
        },
    ]
}
