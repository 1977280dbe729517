//! The rules that enforce NetworkPolicies on packets that the node forwards.
//!
//! Maps lead from the address of each isolated pod to a chain with what it may send, and to another
//! with what it may receive. The chains look up their peers in sets of addresses. Pods that no
//! policy selects have no entry and are free, and so is the traffic of the node itself, which it
//! does not forward.
//!
//! Services are translated before. So the rules see the pod and port that a connection really goes
//! to, and the address of the pod that it comes from.
//!
//! If another program deletes the rules, the [`interlock`] keeps the isolated pods closed.

mod numbers;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use kontiki_rules::network::octets;

use self::numbers::Numbers;
use super::chains::{Action, Chain, Kind, Match, Name};
use super::rules::Direction;
use super::table::{Changes, Element};
use crate::network::services::kernel::{commit, port_key, protocol_number};
use crate::runtime::network::interlock::{self, Interlock};
use crate::runtime::network::nftables::Field::{Address, Number, Port, Protocol};
use crate::runtime::network::nftables::Side::{self, Destination, Source};
use crate::runtime::network::nftables::{
    Element as Entry, ElementValue, Expression as E, Hook, Socket, Transaction, Value, Verdict,
    connection_has, is_answer, protocol_and_port,
};
use crate::runtime::network::{interlock_table_name, kernel_families, policies_table_name};

const INGRESS: &str = "ingress";
const EGRESS: &str = "egress";
const ITSELF: &str = "itself";
const MEMBERS: &str = "members";
const NAMED_PORTS: &str = "named-ports";

/// One agent's tables, one for each address family. They exist only while a policy selects one of
/// its pods.
#[derive(Debug)]
pub struct PolicyRules {
    table: String,
    interlock_table: String,
    interlock: Interlock,
    numbers: Numbers,
    socket: Option<Socket>,
}

impl PolicyRules {
    /// Does not change anything yet: the rules of an earlier agent stay until
    /// [`replace`](Self::replace).
    pub fn new(bridge: &str) -> Self {
        Self {
            table: policies_table_name(bridge),
            interlock_table: interlock_table_name(bridge),
            interlock: Interlock::new(bridge),
            numbers: Numbers::default(),
            socket: None,
        }
    }

    /// Replaces the whole table at once, including that of an earlier agent. Allowed connections
    /// continue.
    ///
    /// # Errors
    /// If the kernel lacks a feature, or this process the permission.
    pub fn replace(&mut self, contents: &Changes) -> io::Result<()> {
        self.numbers = Numbers::default();
        self.numbers.acquire(contents);
        let pods = isolated(&contents.added);
        let freed = &self.interlock.blocked()? - &pods;
        self.interlock.unblock(&freed)?;

        let mark = |transaction: &mut Transaction<'_>| {
            interlock::create_table(transaction);
            interlock::change_table(transaction, &BTreeSet::new(), &pods);
        };
        self.write(mark, |transaction, numbers| {
            transaction.delete_table();
            transaction.create_table();
            transaction.create_set(INGRESS, &[Address], &Value::Verdict);
            transaction.create_set(EGRESS, &[Address], &Value::Verdict);
            transaction.create_set(ITSELF, &[Address, Address], &Value::Nothing);
            transaction.create_set(MEMBERS, &[Number, Address], &Value::Nothing);
            transaction.create_set(
                NAMED_PORTS,
                &[Number, Address, Protocol, Port],
                &Value::Nothing,
            );

            // What one of them accepts continues with the other.
            create_hook(transaction, "sent", EGRESS, Source);
            create_hook(transaction, "received", INGRESS, Destination);
            add(transaction, contents, numbers);
        })?;
        self.interlock.block(&pods)
    }

    /// # Errors
    /// If another program has changed the table. It has to be replaced then.
    pub fn change(&mut self, changes: &Changes) -> io::Result<()> {
        let freed = isolated(&changes.removed);
        let pods = isolated(&changes.added);
        self.interlock.unblock(&(&freed - &pods))?;

        self.numbers.acquire(changes);
        let written = self.write(
            |transaction| interlock::change_table(transaction, &freed, &pods),
            |transaction, numbers| add(transaction, changes, numbers),
        );
        self.numbers.release(changes);
        written.and_then(|()| self.interlock.block(&pods))
    }

    /// Deletes the table if there is one.
    ///
    /// # Errors
    /// If the kernel has no nf_tables, and so no rules either.
    pub fn remove(&mut self) -> io::Result<()> {
        self.numbers = Numbers::default();
        self.interlock.unblock_all()?;
        self.write(
            |transaction| transaction.delete_table(),
            |transaction, _| transaction.delete_table(),
        )
    }

    /// `mark` changes the interlock's table, and `fill` that of the policies, both at once.
    fn write(
        &mut self,
        mark: impl Fn(&mut Transaction<'_>),
        fill: impl Fn(&mut Transaction<'_>, &Numbers),
    ) -> io::Result<()> {
        kernel_families().into_iter().try_for_each(|family| {
            let mut transaction = Transaction::new(family, &self.table);
            fill(&mut transaction, &self.numbers);
            transaction.switch_to(&self.interlock_table);
            mark(&mut transaction);
            commit(transaction, &mut self.socket)
        })
    }
}

fn isolated(elements: &[Element]) -> BTreeSet<IpAddr> {
    let pod = |element: &Element| match element {
        Element::Itself(pod) => Some(*pod),
        Element::Isolated(..) | Element::Member(..) | Element::Port(..) => None,
    };
    elements.iter().filter_map(pod).collect()
}

fn add(transaction: &mut Transaction<'_>, changes: &Changes, numbers: &Numbers) {
    // Elements refer to chains, so new chains come first and old ones go last.
    changes
        .new_chains
        .iter()
        .for_each(|chain| create_chain(transaction, chain, numbers));

    let family = transaction.family;
    let entries = |all: &[Element]| {
        all.iter()
            .filter(|element| element.family() == family)
            .map(|element| entry(element, numbers))
            .collect::<Vec<_>>()
    };
    transaction.delete_elements(&entries(&changes.removed));
    transaction.add_elements(&entries(&changes.added));

    changes
        .old_chains
        .iter()
        .for_each(|chain| transaction.delete_chain(&chain_name(chain.name)));
}

fn create_hook(transaction: &mut Transaction<'_>, name: &str, map: &str, pod: Side) {
    let accept = [E::Verdict(Verdict::Accept)];
    let forwarded = Hook {
        kind: "filter",
        point: libc::NF_INET_FORWARD,
        priority: libc::NF_IP_PRI_FILTER,
    };
    transaction.create_chain(name, Some(&forwarded));

    // Packets of the client are always checked, so a connection ends when it is no longer allowed.
    // Answers are not.
    transaction.add_rule(name, &[&is_answer()[..], &accept].concat());

    // Errors about a connection.
    const RELATED: u32 = 1 << 2;
    let is_related = connection_has(libc::NFT_CT_STATE, RELATED);
    transaction.add_rule(name, &[&is_related[..], &accept].concat());

    let is_itself = [
        E::Address(Source, 0),
        E::Address(Destination, transaction.width()),
        E::Lookup {
            set: ITSELF,
            from: 0,
            to: None,
        },
    ];
    transaction.add_rule(name, &[&is_itself[..], &accept].concat());
    transaction.add_rule(name, &[E::Address(pod, 0), E::Dispatch { map, from: 0 }]);
}

fn create_chain(transaction: &mut Transaction<'_>, chain: &Chain, numbers: &Numbers) {
    let name = chain_name(chain.name);
    transaction.create_chain(&name, None);
    chain
        .steps
        .iter()
        .for_each(|(when, action)| add_step(transaction, &name, *when, *action, numbers));
}

fn add_step(
    transaction: &mut Transaction<'_>,
    chain: &str,
    when: Match,
    action: Action,
    numbers: &Numbers,
) {
    let verdict = E::Verdict(match action {
        Action::Accept => Verdict::Accept,
        Action::Drop => Verdict::Drop,
        Action::Return => Verdict::Return,
        Action::Jump(name) => Verdict::Jump(chain_name(name)),
    });
    let peer = |direction| match direction {
        Direction::Ingress => Source,
        Direction::Egress => Destination,
    };

    match when {
        Match::Always => transaction.add_rule(chain, &[verdict]),
        Match::PeerWithin(_, block) if block.family() != transaction.family => {}
        Match::PeerWithin(direction, block) => {
            transaction.add_rule(chain, &[E::Within(peer(direction), block), verdict]);
        }
        Match::PeerIn(direction, id) => {
            let value = numbers.of(id);
            let key = [E::Number { value, to: 0 }, E::Address(peer(direction), 1)];
            let lookup = E::Lookup {
                set: MEMBERS,
                from: 0,
                to: None,
            };
            transaction.add_rule(chain, &[&key[..], &[lookup, verdict]].concat());
        }
        Match::PortWithin(protocol, first, last) => {
            let protocol = protocol_number(protocol);
            let first = first.to_be_bytes();
            let last = last.to_be_bytes();
            let [load_protocol, load_port] = protocol_and_port(0);
            let is_protocol = E::Equal {
                from: 0,
                value: &protocol[..1],
            };
            let is_in_range = if first == last {
                E::Equal {
                    from: 1,
                    value: &first,
                }
            } else {
                E::InRange {
                    from: 1,
                    first: &first,
                    last: &last,
                }
            };
            transaction.add_rule(
                chain,
                &[load_protocol, is_protocol, load_port, is_in_range, verdict],
            );
        }
        Match::PortIn(id) => {
            let value = numbers.of(id);
            let [load_protocol, load_port] = protocol_and_port(1 + transaction.width());
            let key = [
                E::Number { value, to: 0 },
                E::Address(Destination, 1),
                load_protocol,
                load_port,
            ];
            let lookup = E::Lookup {
                set: NAMED_PORTS,
                from: 0,
                to: None,
            };
            transaction.add_rule(chain, &[&key[..], &[lookup, verdict]].concat());
        }
    }
}

fn chain_name(Name(kind, id): Name) -> String {
    let kind = match kind {
        Kind::Exceptions => "exceptions",
        Kind::Peers => "peers",
        Kind::Ports => "ports",
        Kind::Policy => "policy",
        Kind::Pod(direction) => map_of(direction),
    };
    format!("{kind}-{id:?}")
}

fn map_of(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => INGRESS,
        Direction::Egress => EGRESS,
    }
}

fn entry(element: &Element, numbers: &Numbers) -> Entry {
    let number = |id| numbers.of(id).to_ne_bytes();
    let new = |set, key: Vec<u8>| Entry {
        set,
        key,
        value: ElementValue::Nothing,
    };
    match element {
        Element::Isolated(direction, address, chain) => {
            let map = map_of(*direction);
            let value = ElementValue::Verdict(Verdict::Goto(chain_name(Name(
                Kind::Pod(*direction),
                *chain,
            ))));
            Entry {
                set: map,
                key: octets(*address),
                value,
            }
        }
        Element::Itself(address) => new(ITSELF, octets(*address).repeat(2)),
        Element::Member(group, address) => {
            new(MEMBERS, [&number(*group)[..], &octets(*address)].concat())
        }
        Element::Port(name, address, protocol, port) => {
            let rest = [
                &octets(*address)[..],
                &protocol_number(*protocol),
                &port_key(*port),
            ]
            .concat();
            new(NAMED_PORTS, [&number(*name)[..], &rest].concat())
        }
    }
}
