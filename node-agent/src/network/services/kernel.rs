//! The rules that pass connections to Services on to their endpoints.
//!
//! Services are data: a map leads from an address, protocol and port to a chain that knows only how
//! many backends there are. That chain draws a number and finds the backend in a second map. So a
//! change of a Service adds and removes elements of maps, and no rule. Only the first packet of a
//! connection comes here; the kernel remembers the result. Only session [`affinity`] needs rules
//! of its own.
//!
//! Each agent of a machine has a table of its own, which handles the pods of its bridge.
//! Connections from the machine itself and from others pass all tables, and the first one that
//! knows the address wins.

mod affinity;
mod previous;

use std::collections::BTreeSet;
use std::io;

use kontiki_rules::network::{Family, Network, octets};

use self::affinity::{Affinity, CLIENTS};
use super::conntrack::{self, HandshakeSweeper, Stale};
use super::table::{Changes, Element};
use super::{Backend, Balance, Frontend, Origin, PrefixLengths, Protocol, Target};
use crate::limits::SERVICE_CHAINS_ADDED_MAX;
use crate::runtime::network::interlock::Interlock;
use crate::runtime::network::iptables::HIDE_CLIENT;
use crate::runtime::network::nftables::Field::{self, Address, Number, Port};
use crate::runtime::network::nftables::Side::{Destination, Source};
use crate::runtime::network::nftables::{
    Element as Entry, ElementValue, Expression as E, Hook, Socket, Transaction, Value, Verdict,
    change_mark, enclosing_network, has_mark, interface, is_protocol, network_key,
    protocol_and_port,
};
use crate::runtime::network::services_table_name;

const INSIDE: &str = "inside";
const OUTSIDE: &str = "outside";
const CHOICES: &str = "choices";
const ADDRESSES: &str = "addresses";
const OWN_PODS: &str = "own-pods";
const SOURCES: &str = "sources";
pub(crate) const REFUSE: &str = "refuse";

const FRONTEND: [Field; 3] = [Address, Field::Protocol, Port];
const BACKEND: [Field; 2] = [Address, Port];

/// Choices for connections from outside have numbers from here on, since their backends may differ.
const FIRST_OUTSIDE: u32 = 1 << 16;

/// One agent's tables, one for each address family.
#[derive(Debug)]
pub struct ServiceRules {
    table: String,
    bridge: String,
    families: Vec<Family>,
    /// Whether cluster IPs work for packets from any interface, not only from the bridge.
    is_open: bool,
    /// Existing chains. They stay, because other Services are likely to need them.
    chains: BTreeSet<(Family, Target)>,
    /// How many of them the last replacement has created.
    chains_at_first: usize,
    affinity: Affinity,
    socket: Option<Socket>,
    handshakes: HandshakeSweeper,
}

impl ServiceRules {
    /// Does not change anything yet: the rules of an earlier agent stay until
    /// [`replace`](Self::replace).
    pub fn new(bridge: &str, families: &[Family]) -> Self {
        let table = services_table_name(bridge);
        let bridge = bridge.to_owned();
        let families = families.to_vec();
        Self {
            table,
            bridge,
            families,
            is_open: false,
            chains: BTreeSet::new(),
            chains_at_first: 0,
            affinity: Affinity::default(),
            socket: None,
            handshakes: HandshakeSweeper::default(),
        }
    }

    /// For pods that a CNI plugin connects, by interfaces that the agent does not know.
    #[must_use]
    pub fn for_any_interface(self) -> Self {
        Self {
            is_open: true,
            ..self
        }
    }

    /// Replaces each table at once, including that of an earlier agent. Connections continue.
    ///
    /// # Errors
    /// If the kernel lacks a feature, this process the permission, or isolated pods their rules.
    pub fn replace(&mut self, elements: &[Element]) -> io::Result<()> {
        let previous = self.previous_choices()?;
        Interlock::new(&self.bridge).await_policies()?;

        self.chains.clear();
        self.affinity = Affinity::default();
        for family in &self.families {
            let mut transaction = Transaction::new(*family, &self.table);
            transaction.delete_table();
            transaction.create_table();
            create_sets(&mut transaction);
            create_hooks(&mut transaction, &self.bridge, self.is_open);
            create_chains(&mut transaction, elements, &mut self.chains);
            self.affinity.change(&mut transaction, &[], elements);
            transaction.add_elements(&entries(*family, elements));
            commit(transaction, &mut self.socket)?;
        }

        self.chains_at_first = self.chains.len();
        self.forget_stale_flows(|family, protocol| {
            Stale::new(family, protocol, &previous, elements)
        });
        Ok(())
    }

    fn previous_choices(&mut self) -> io::Result<Vec<Element>> {
        let socket = self.socket.take().map_or_else(Socket::open, Ok)?;
        let mut choices = Vec::new();
        for family in &self.families {
            choices.extend(previous::choices(&socket, *family, &self.table)?);
        }

        self.socket = Some(socket);
        Ok(choices)
    }

    /// Whether it is time to [`replace`](Self::replace) the tables, because chains that nobody uses
    /// have piled up.
    pub(crate) fn is_cluttered(&self) -> bool {
        self.chains.len() > self.chains_at_first + SERVICE_CHAINS_ADDED_MAX
    }

    /// # Errors
    /// If another program has changed a table. It has to be replaced then.
    pub fn change(&mut self, changes: &Changes) -> io::Result<()> {
        for family in &self.families {
            let mut transaction = Transaction::new(*family, &self.table);
            transaction.delete_elements(&entries(*family, &changes.removed));
            create_chains(&mut transaction, &changes.added, &mut self.chains);
            self.affinity
                .change(&mut transaction, &changes.removed, &changes.added);
            transaction.add_elements(&entries(*family, &changes.added));
            commit(transaction, &mut self.socket)?;
        }
        self.forget_stale_flows(|family, protocol| {
            Stale::new(family, protocol, &changes.removed, &changes.added)
        });
        Ok(())
    }

    fn forget_stale_flows(&mut self, stale: impl Fn(Family, Protocol) -> Stale) {
        let Some(socket) = &self.socket else { return };
        for family in &self.families {
            let stale = |protocol| stale(*family, protocol);
            let datagrams = conntrack::forget_datagrams(socket, &stale(Protocol::Udp));
            let handshakes = self.handshakes.sweep(stale(Protocol::Tcp));
            if let Err(error) = datagrams.and(handshakes) {
                tracing::warn!(%error, "cannot forget stale flows");
            }
        }
    }
}

/// Reuses the socket, unless a transaction has failed: further errors about it may still arrive
/// there.
pub(crate) fn commit(transaction: Transaction<'_>, socket: &mut Option<Socket>) -> io::Result<()> {
    let open = socket.take().map_or_else(Socket::open, Ok)?;
    transaction.commit(&open)?;
    *socket = Some(open);
    Ok(())
}

/// Creates the shared chains that the elements of the transaction's family need. A chain must exist
/// before a rule or an element refers to it.
fn create_chains(
    transaction: &mut Transaction<'_>,
    elements: &[Element],
    chains: &mut BTreeSet<(Family, Target)>,
) {
    let family = transaction.family;
    for element in elements.iter().filter(|element| element.family() == family) {
        let Element::Frontend(
            _,
            target @ (Target::Balance(balance) | Target::Restricted(balance, _)),
        ) = element
        else {
            continue;
        };

        let random = Balance {
            affinity_s: None,
            ..*balance
        };
        if chains.insert((family, Target::Balance(random))) {
            create_chain(transaction, &random);
        }
        if let Target::Restricted(_, lengths) = target
            && balance.affinity_s.is_none()
            && chains.insert((family, *target))
        {
            create_filter(transaction, &chain_name(balance), balance, *lengths);
        }
    }
}

fn create_sets(transaction: &mut Transaction<'_>) {
    let choice = [&FRONTEND[..], &[Number]].concat();
    let source = [&[Address, Address], &FRONTEND[..]].concat();
    transaction.create_set(INSIDE, &FRONTEND, &Value::Verdict);
    transaction.create_set(OUTSIDE, &FRONTEND, &Value::Verdict);
    transaction.create_set(CHOICES, &choice, &Value::Fields(&BACKEND));
    transaction.create_set(ADDRESSES, &[Address], &Value::Nothing);
    transaction.create_set(OWN_PODS, &[Address, Address], &Value::Nothing);
    transaction.create_set(SOURCES, &source, &Value::Nothing);
    transaction.create_set(CLIENTS, &[Address, Number], &Value::Remembered);
}

/// The key of a frontend. That of a node port is the same for all addresses.
fn frontend(is_node_port: bool, to: u32, width: u32) -> Vec<E<'static>> {
    let mut key = vec![E::Address(Destination, to)];
    if is_node_port {
        key.push(E::Prefix {
            register: to,
            length: 0,
        });
    }
    key.extend(protocol_and_port(to + width));
    key
}

fn create_hooks(transaction: &mut Transaction<'_>, bridge: &str, is_open: bool) {
    let hook = |point, priority| Hook {
        kind: "nat",
        point,
        priority,
    };
    let arriving = hook(libc::NF_INET_PRE_ROUTING, libc::NF_IP_PRI_NAT_DST);
    let own = hook(libc::NF_INET_LOCAL_OUT, libc::NF_IP_PRI_NAT_DST);
    let leaving = hook(libc::NF_INET_POST_ROUTING, libc::NF_IP_PRI_NAT_SRC);
    let goto = |chain: &str| E::Verdict(Verdict::Goto(chain.to_owned()));

    create_refusal(transaction);

    // From pods and from the node itself.
    transaction.create_chain(INSIDE, None);
    dispatch(transaction, INSIDE);
    let to_cluster_ip = |chain| {
        [
            E::Address(Destination, 0),
            E::Lookup {
                set: ADDRESSES,
                from: 0,
                to: None,
            },
            goto(chain),
        ]
    };
    transaction.add_rule(INSIDE, &to_cluster_ip(REFUSE));

    transaction.create_chain(OUTSIDE, None);
    dispatch(transaction, OUTSIDE);

    let bridge = interface(bridge);
    let from_pods = [
        E::Meta {
            key: libc::NFT_META_IIFNAME,
            to: 0,
        },
        E::Equal {
            from: 0,
            value: &bridge,
        },
    ];
    transaction.create_chain("arriving", Some(&arriving));
    transaction.add_rule("arriving", &[&from_pods[..], &[goto(INSIDE)]].concat());
    if is_open {
        transaction.add_rule("arriving", &to_cluster_ip(INSIDE));
    }
    transaction.add_rule("arriving", &[goto(OUTSIDE)]);

    transaction.create_chain("own", Some(&own));
    transaction.add_rule("own", &[goto(INSIDE)]);
    transaction.create_chain("leaving", Some(&leaving));
    masquerade(transaction, "leaving", &bridge);
}

/// Creates the chain [`REFUSE`], which answers as a closed port does.
pub(crate) fn create_refusal(transaction: &mut Transaction<'_>) {
    let tcp = protocol_number(Protocol::Tcp);
    transaction.create_chain(REFUSE, None);
    transaction.add_rule(REFUSE, &[&is_protocol(&tcp)[..], &[E::Reset]].concat());
    transaction.add_rule(REFUSE, &[E::Refuse]);
}

/// Looks up the destination, and if it is this node, the port alone.
fn dispatch(transaction: &mut Transaction<'_>, origin: &'static str) {
    let find = E::Dispatch {
        map: origin,
        from: 0,
    };
    let width = transaction.width();
    transaction.add_rule(
        origin,
        &[frontend(false, 0, width), vec![find.clone()]].concat(),
    );

    let local = u32::from(libc::RTN_LOCAL).to_ne_bytes();
    let is_local = [
        E::DestinationType { to: 3 },
        E::Equal {
            from: 3,
            value: &local,
        },
    ];
    transaction.add_rule(
        origin,
        &[&is_local[..], &frontend(true, 0, width), &[find]].concat(),
    );
}

/// Hides sources that would keep answers from coming back through this node.
fn masquerade(transaction: &mut Transaction<'_>, chain: &str, bridge: &[u8; 16]) {
    // A pod that reached itself would answer itself directly.
    let itself = [
        E::Address(Source, 0),
        E::Address(Destination, transaction.width()),
        E::Lookup {
            set: OWN_PODS,
            from: 0,
            to: None,
        },
    ];
    transaction.add_rule(chain, &[&itself[..], &[E::Masquerade]].concat());

    // The node connected to its own loopback address.
    let to_pods = [
        E::Meta {
            key: libc::NFT_META_OIFNAME,
            to: 4,
        },
        E::Equal {
            from: 4,
            value: bridge,
        },
    ];
    if transaction.family == Family::V4 {
        transaction.add_rule(
            chain,
            &[
                &to_pods[..],
                &[E::Within(Source, Network::LOOPBACK), E::Masquerade],
            ]
            .concat(),
        );
    }

    // A tunnel's packet inherits the mark, and would be masqueraded as well.
    let unmark = change_mark(HIDE_CLIENT, false);
    transaction.add_rule(
        chain,
        &[&has_mark(HIDE_CLIENT)[..], &unmark, &[E::Masquerade]].concat(),
    );
}

/// Passes connections to one of a number of backends, at random.
fn create_chain(transaction: &mut Transaction<'_>, balance: &Balance) {
    let name = chain_name(balance);
    transaction.create_chain(&name, None);
    mark_hidden_client(transaction, &name, balance);

    let width = transaction.width();
    let mut rule = frontend(balance.is_node_port, 0, width);
    rule.extend([
        E::Random {
            first: first_choice(balance.origin),
            count: balance.backends,
            to: width + 2,
        },
        E::Lookup {
            set: CHOICES,
            from: 0,
            to: Some(0),
        },
        E::Redirect { from: 0 },
    ]);
    transaction.add_rule(&name, &rule);
}

/// Adds the rule that has a connection masqueraded, if the backends must not see its client.
fn mark_hidden_client(transaction: &mut Transaction<'_>, chain: &str, balance: &Balance) {
    if balance.hides_client {
        transaction.add_rule(chain, &change_mark(HIDE_CLIENT, true));
    }
}

/// Drops clients outside of a frontend's source ranges, with one lookup for each prefix length. The
/// others go on to the chain `next`.
fn create_filter(
    transaction: &mut Transaction<'_>,
    next: &str,
    balance: &Balance,
    lengths: PrefixLengths,
) {
    let name = filter_name(next, lengths);
    let width = transaction.width();
    transaction.create_chain(&name, None);
    for length in lengths.iter() {
        let mut rule = enclosing_network(Source, length, width).to_vec();
        rule.extend(frontend(balance.is_node_port, 2 * width, width));
        rule.extend([
            E::Lookup {
                set: SOURCES,
                from: 0,
                to: None,
            },
            E::Verdict(Verdict::Goto(next.to_owned())),
        ]);
        transaction.add_rule(&name, &rule);
    }

    transaction.add_rule(&name, &[E::Verdict(Verdict::Drop)]);
}

fn filter_name(next: &str, PrefixLengths(bits): PrefixLengths) -> String {
    format!("{next}-from-{bits:x}")
}

fn origin_name(origin: Origin) -> &'static str {
    match origin {
        Origin::Inside => INSIDE,
        Origin::Outside => OUTSIDE,
    }
}

/// Names the shared chain that draws a backend, whatever the affinity.
fn chain_name(balance: &Balance) -> String {
    let mut name = format!("{}-{}", origin_name(balance.origin), balance.backends);
    if balance.is_node_port {
        name.push_str("-port");
    }
    if balance.hides_client {
        name.push_str("-hidden");
    }
    name
}

fn first_choice(origin: Origin) -> u32 {
    if origin == Origin::Inside {
        0
    } else {
        FIRST_OUTSIDE
    }
}

fn entries(family: Family, elements: &[Element]) -> Vec<Entry> {
    elements
        .iter()
        .filter(|element| element.family() == family)
        .filter_map(entry)
        .collect()
}

/// Returns `None` for an element that only rules stand for.
fn entry(element: &Element) -> Option<Entry> {
    let new = |set, key: Vec<u8>, value| Entry { set, key, value };
    Some(match element {
        Element::Frontend(frontend, target) => {
            let chain = |balance: &Balance| match balance.affinity_s {
                Some(_) => affinity::chain_name(frontend),
                None => chain_name(balance),
            };
            let verdict = match target {
                Target::Refuse => Verdict::Goto(REFUSE.to_owned()),
                Target::Drop => Verdict::Drop,
                Target::Restricted(balance, lengths) => {
                    Verdict::Goto(filter_name(&chain(balance), *lengths))
                }
                Target::Balance(balance) => Verdict::Goto(chain(balance)),
            };
            let map = origin_name(frontend.origin);
            new(map, frontend_key(frontend), ElementValue::Verdict(verdict))
        }
        Element::Choice(frontend, index, backend) => {
            let number = first_choice(frontend.origin) + index;
            let key = [frontend_key(frontend), number.to_ne_bytes().to_vec()].concat();
            new(CHOICES, key, ElementValue::Bytes(backend_key(backend)))
        }
        Element::Member(..) => return None,
        Element::Source(frontend, clients) => {
            let key = [network_key(*clients), frontend_key(frontend)].concat();
            new(SOURCES, key, ElementValue::Nothing)
        }
        Element::ServiceAddress(address) => new(ADDRESSES, octets(*address), ElementValue::Nothing),
        Element::OwnPod(address) => {
            new(OWN_PODS, octets(*address).repeat(2), ElementValue::Nothing)
        }
    })
}

/// Each field fills whole registers.
fn frontend_key(frontend: &Frontend) -> Vec<u8> {
    [
        &octets(frontend.address)[..],
        &protocol_number(frontend.protocol),
        &port_key(frontend.port),
    ]
    .concat()
}

pub(crate) fn protocol_number(protocol: Protocol) -> [u8; 4] {
    let number = match protocol {
        Protocol::Tcp => libc::IPPROTO_TCP,
        Protocol::Udp => libc::IPPROTO_UDP,
        Protocol::Sctp => libc::IPPROTO_SCTP,
    };
    [
        u8::try_from(number).expect("invariant: protocol numbers have 8 bits"),
        0,
        0,
        0,
    ]
}

fn backend_key(backend: &Backend) -> Vec<u8> {
    [&octets(backend.address)[..], &port_key(backend.port)].concat()
}

pub(crate) fn port_key(port: u16) -> [u8; 4] {
    let [high, low] = port.to_be_bytes();
    [high, low, 0, 0]
}

#[cfg(test)]
mod tests;
