//! The rules at the boundary of the pod network: what leaves it gets the node's address, and nobody but nodes gets in
//! through a tunnel.
//!
//! VXLAN accepts packets from everyone who reaches the port. Pods could send some to another node, behind which they
//! would have the address of any other pod, and so get past NetworkPolicies.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use super::netlink::Tunnel;
use super::nftables::{
    ADDRESS, Block, DESTINATION, Element, ElementValue, Expression as E, Hook, SOURCE, Socket, Transaction, Value,
    Verdict, address, interface, is_in, is_outside,
};
use super::pod_routes::VXLAN_PORT;
use super::service_rules::protocol_and_port;
use super::{LOOPBACK, table_name};
use crate::pod_network::Network;

/// The ranges of all pods: mask and first address.
const PODS: &str = "pods";
/// Machines at the other ends of tunnels.
const MACHINES: &str = "machines";

/// What is known about the pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Boundary {
    /// The range of this node's pods.
    pub(super) own: Network,
    pub(super) pods: BTreeSet<Network>,
    pub(super) machines: BTreeSet<Ipv4Addr>,
}

/// Creates the rules of a node that knows no other. Keeps those of an earlier agent, which may have known more.
pub(super) fn create(bridge: &str, own: Network) -> io::Result<()> {
    let boundary = Boundary { own, pods: BTreeSet::from([own]), machines: BTreeSet::new() };
    match write(bridge, &boundary, |transaction| transaction.create_new_table()) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

/// Replaces all rules at once. Connections keep the addresses that they have.
pub(super) fn replace(bridge: &str, boundary: &Boundary) -> io::Result<()> {
    write(bridge, boundary, |transaction| {
        transaction.delete_table();
        transaction.create_table();
    })
}

fn write(bridge: &str, boundary: &Boundary, create: impl FnOnce(&mut Transaction<'_>)) -> io::Result<()> {
    let (table, name) = (table_name(bridge), interface(bridge));
    let mut transaction = Transaction::new(&table);
    create(&mut transaction);
    transaction.create_set(PODS, &[ADDRESS, ADDRESS], &Value::Nothing);
    transaction.create_set(MACHINES, &[ADDRESS], &Value::Nothing);
    transaction.add_elements(&elements(boundary));
    protect_loopback(&mut transaction, &name);
    masquerade(&mut transaction, &name, boundary);
    guard_tunnels(&mut transaction, &name, boundary.own);
    transaction.commit(&Socket::open()?)?;
    // Lets connections of pods continue to a loopback address of the node when a Service leads there.
    std::fs::write(format!("/proc/sys/net/ipv4/conf/{bridge}/route_localnet"), "1")
}

fn elements(boundary: &Boundary) -> Vec<Element> {
    let element = |set, key| Element { set, key, value: ElementValue::Nothing };
    let range = |range: &Network| element(PODS, [range.mask().octets(), range.first().octets()].concat());
    let machine = |machine: &Ipv4Addr| element(MACHINES, machine.octets().to_vec());
    boundary.pods.iter().map(range).chain(boundary.machines.iter().map(machine)).collect()
}

/// Before Services are looked up: only their rules may lead a pod to the node's private addresses (CVE-2020-8558).
fn protect_loopback(transaction: &mut Transaction<'_>, bridge: &[u8; 16]) {
    let arriving = Hook { kind: "filter", point: libc::NF_INET_PRE_ROUTING, priority: libc::NF_IP_PRI_RAW };
    transaction.create_chain("arriving", Some(&arriving));
    for address in [SOURCE, DESTINATION] {
        let drop = [E::Verdict(Verdict::Drop)];
        transaction.add_rule("arriving", &[&from_pods(bridge)[..], &is_in(address, LOOPBACK), &drop].concat());
    }
}

fn masquerade(transaction: &mut Transaction<'_>, bridge: &[u8; 16], boundary: &Boundary) {
    let leaving = Hook { kind: "nat", point: libc::NF_INET_POST_ROUTING, priority: libc::NF_IP_PRI_NAT_SRC };
    transaction.create_chain("leaving", Some(&leaving));
    // Ranges usually have the same size, so this is one rule however many nodes there are.
    for mask in boundary.pods.iter().map(|range| range.mask().octets()).collect::<BTreeSet<_>>() {
        let range = [
            E::Constant { to: 0, value: &mask },
            address(DESTINATION, 1),
            E::Mask { register: 1, mask: u32::from_ne_bytes(mask), flip: 0 },
            E::Lookup { set: PODS, from: 0, to: None },
            E::Verdict(Verdict::Accept),
        ];
        transaction.add_rule("leaving", &range);
    }
    let own = block(boundary.own);
    let elsewhere = [E::Meta { key: libc::NFT_META_OIFNAME, to: 0 }, E::Different { from: 0, value: bridge }];
    let leaves = [&is_in(SOURCE, &own)[..], &is_outside(DESTINATION, &own), &elsewhere].concat();
    transaction.add_rule("leaving", &[leaves, vec![E::Masquerade]].concat());
}

fn guard_tunnels(transaction: &mut Transaction<'_>, bridge: &[u8; 16], own: Network) {
    let hook = |point| Hook { kind: "filter", point, priority: libc::NF_IP_PRI_FILTER };
    let (protocol, port) = (libc::IPPROTO_UDP.to_ne_bytes(), VXLAN_PORT.to_be_bytes());
    let [load_protocol, load_port] = protocol_and_port(0);
    let is_wrapped =
        [load_protocol, E::Equal { from: 0, value: &protocol[..1] }, load_port, E::Equal { from: 1, value: &port }];
    let is_machine = |offset| [address(offset, 0), E::Lookup { set: MACHINES, from: 0, to: None }];
    // After Services, which could lead there as well.
    transaction.create_chain("forwarded", Some(&hook(libc::NF_INET_FORWARD)));
    let forged = [&from_pods(bridge)[..], &is_wrapped, &is_machine(DESTINATION), &[E::Verdict(Verdict::Drop)]];
    transaction.add_rule("forwarded", &forged.concat());
    transaction.create_chain("wrapped", Some(&hook(libc::NF_INET_LOCAL_IN)));
    // Other agents and programs of the machine share the port, but not the identifier, which follows the UDP header.
    let vni = Tunnel::to(own).vni.to_be_bytes();
    let load_vni = E::Header { is_transport: true, offset: 12, length: 3, to: 0 };
    let is_for_us = [&is_wrapped[..], &[load_vni, E::Equal { from: 0, value: &vni[1..] }]].concat();
    transaction.add_rule("wrapped", &[&is_for_us[..], &is_machine(SOURCE), &[E::Verdict(Verdict::Accept)]].concat());
    transaction.add_rule("wrapped", &[&is_for_us[..], &[E::Verdict(Verdict::Drop)]].concat());
}

fn from_pods(bridge: &[u8; 16]) -> [E<'_>; 2] {
    [E::Meta { key: libc::NFT_META_IIFNAME, to: 0 }, E::Equal { from: 0, value: bridge }]
}

fn block(network: Network) -> Block {
    Block { first: network.first().octets(), mask: network.mask().octets() }
}
