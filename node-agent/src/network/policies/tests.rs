//! Which connections are possible. Each policy is followed by a table: source, destination, port,
//! and whether they connect.

mod updates;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_rules::network::limits::{POLICY_ENTRIES_MAX, POLICY_RULES_MAX};
use serde_json::{Value, json};

use super::chains::{Action, Chain, Kind, Match, Name, Needs};
use super::objects::{Pod, Policy};
use super::rules::Direction;
use super::table::{Changes, Element, Table};
use crate::network::services::Protocol;

/// Namespace, name, node, address, and ports.
type PodRow = (
    &'static str,
    &'static str,
    u8,
    [u8; 4],
    &'static [(&'static str, &'static str, u16)],
);

/// Pods have their name as the label `app`.
const PODS: &[PodRow] = &[
    ("shop", "web", 1, [10, 1, 0, 2], &[("http", "TCP", 80)]),
    (
        "shop",
        "api",
        1,
        [10, 1, 0, 3],
        &[("http", "TCP", 8080), ("dns", "UDP", 53)],
    ),
    ("shop", "db", 2, [10, 2, 0, 2], &[("sql", "TCP", 5432)]),
    ("bank", "card", 2, [10, 2, 0, 3], &[("http", "TCP", 9000)]),
    ("bank", "web-bank", 1, [10, 1, 0, 4], &[("http", "TCP", 80)]),
    ("ops", "log", 2, [10, 2, 0, 4], &[]),
];

const NAMESPACES: &[(&str, &str, &str)] = &[
    ("shop", "team", "retail"),
    ("bank", "team", "money"),
    ("ops", "admin", "yes"),
];

/// Hosts outside of the cluster.
const HOSTS: &[(&str, [u8; 4])] = &[
    ("office", [192, 0, 2, 10]),
    ("guest", [192, 0, 2, 200]),
    ("internet", [198, 51, 100, 7]),
];

fn address(name: &str) -> IpAddr {
    let pod = PODS.iter().find(|pod| pod.1 == name).map(|pod| pod.3);
    let host = HOSTS.iter().find(|host| host.0 == name).map(|host| host.1);
    pod.or(host)
        .unwrap_or_else(|| panic!("nobody is called {name}"))
        .into()
}

fn pod((namespace, name, _, address, ports): &PodRow) -> Pod {
    let ports: Vec<Value> = ports
        .iter()
        .map(|(name, protocol, number)| json!({"name": name, "protocol": protocol, "containerPort": number}))
        .collect();
    let pod = json!({
        "metadata": {"namespace": namespace, "name": name, "labels": {"app": name}},
        "spec": {"containers": [{"name": "c", "ports": ports}]},
        "status": {"phase": "Running", "podIPs": [{"ip": IpAddr::from(*address).to_string()}]},
    });
    Pod::elsewhere(&serde_json::from_value(pod).unwrap()).unwrap()
}

fn policy(namespace: &str, spec: &Value) -> Policy {
    Policy::new(
        &serde_json::from_value(json!({"metadata": {"namespace": namespace}, "spec": spec}))
            .unwrap(),
    )
}

/// The rules on one of the two nodes.
fn table(node: u8, policies: &[(&str, Value)]) -> Table {
    let mut table = Table::default();
    for (number, (namespace, spec)) in policies.iter().enumerate() {
        table.set_policy(
            &format!("{namespace}/{number}"),
            Some(policy(namespace, spec)),
        );
    }
    for (name, key, value) in NAMESPACES {
        let labels = [("kubernetes.io/metadata.name", name), (key, value)];
        table.set_namespace(
            name,
            Some(
                labels
                    .map(|(key, value)| (key.to_owned(), (*value).to_owned()))
                    .into(),
            ),
        );
    }
    PODS.iter()
        .for_each(|each| table.set_pod(each.1, pod(each), each.2 == node));
    table.update();
    table
}

#[derive(Clone, Copy)]
struct Packet {
    source: IpAddr,
    destination: IpAddr,
    /// `None` for ICMP.
    port: Option<(Protocol, u16)>,
}

/// Does with the first packet of a connection what the kernel does with the contents of the table.
struct Node {
    contents: Changes,
    chains: HashMap<Name, Arc<Chain>>,
}

impl Node {
    fn new(table: &Table) -> Self {
        let contents = table.contents();
        Self {
            chains: contents
                .new_chains
                .iter()
                .map(|chain| (chain.name, chain.clone()))
                .collect(),
            contents,
        }
    }

    fn has(&self, element: Element) -> bool {
        self.contents.added.contains(&element)
    }

    fn forwards(&self, packet: Packet) -> bool {
        let Packet {
            source,
            destination,
            ..
        } = packet;
        let is_itself = source == destination && self.has(Element::Itself(source));
        is_itself
            || [
                (Direction::Egress, source),
                (Direction::Ingress, destination),
            ]
            .into_iter()
            .all(|(direction, pod)| {
                let chain = self
                    .contents
                    .added
                    .iter()
                    .find_map(|element| match element {
                        Element::Isolated(of, address, chain)
                            if (*of, *address) == (direction, pod) =>
                        {
                            Some(chain)
                        }
                        _ => None,
                    });
                chain.is_none_or(|chain| {
                    self.verdict(Name(Kind::Pod(direction), *chain), packet) != Some(false)
                })
            })
    }

    /// Whether the chain accepts or drops the packet. `None` if it returns.
    fn verdict(&self, chain: Name, packet: Packet) -> Option<bool> {
        for (_, action) in self.chains[&chain]
            .steps
            .iter()
            .filter(|(when, _)| self.matches(*when, packet))
        {
            match action {
                Action::Accept => return Some(true),
                Action::Drop => return Some(false),
                Action::Return => return None,
                Action::Jump(other) => {
                    if let Some(verdict) = self.verdict(*other, packet) {
                        return Some(verdict);
                    }
                }
            }
        }
        None
    }

    fn matches(
        &self,
        when: Match,
        Packet {
            source,
            destination,
            port,
        }: Packet,
    ) -> bool {
        let peer = |direction| {
            if direction == Direction::Ingress {
                source
            } else {
                destination
            }
        };
        match when {
            Match::Always => true,
            Match::PeerWithin(direction, block) => block.contains(peer(direction)),
            Match::PeerIn(direction, set) => self.has(Element::Member(set, peer(direction))),
            Match::PortWithin(of, first, last) => port
                .is_some_and(|(protocol, port)| of == protocol && (first..=last).contains(&port)),
            Match::PortIn(set) => port.is_some_and(|(protocol, port)| {
                self.has(Element::Port(set, destination, protocol, port))
            }),
        }
    }

    /// The steps that the kernel visits when it checks a chain: those of another one again for each
    /// jump to it.
    fn visited(&self, chain: Name) -> usize {
        let below = |(_, action): &(Match, Action)| {
            if let Action::Jump(to) = action {
                self.visited(*to)
            } else {
                0
            }
        };
        self.chains[&chain]
            .steps
            .iter()
            .map(|step| 1 + below(step))
            .sum()
    }
}

/// Compares `expected` with the verdicts of both nodes. Lines are `SOURCE DESTINATION PORT yes|no`.
fn check(policies: &[(&str, Value)], expected: &str) {
    let nodes = [1, 2].map(|node| Node::new(&table(node, policies)));
    let lines = expected
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty());
    let actual = lines.clone().map(|line| {
        let [source, destination, port, _] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let (number, protocol) = port.split_once('/').unwrap_or((port, "TCP"));
        let port = number
            .parse()
            .ok()
            .map(|number| (Protocol::parse(Some(protocol)), number));
        let packet = Packet {
            source: address(source),
            destination: address(destination),
            port,
        };
        let verdict = if nodes.iter().all(|node| node.forwards(packet)) {
            "yes"
        } else {
            "no"
        };
        format!("{} {verdict}", line.rsplit_once(' ').unwrap().0.trim_end())
    });
    let plain = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let (actual, expected): (Vec<String>, Vec<String>) = (
        actual.map(|line| plain(&line)).collect(),
        lines.map(plain).collect(),
    );
    assert_eq!(
        actual.join("\n"),
        expected.join("\n"),
        "\nwith {policies:#?}"
    );
}

fn app(name: &str) -> Value {
    json!({"matchLabels": {"app": name}})
}

fn team(name: &str) -> Value {
    json!({"matchLabels": {"team": name}})
}

#[test]
fn without_policies_everyone_connects() {
    check(
        &[],
        "web      db       5432    yes
         card     db       5432    yes
         internet web      80      yes
         web      internet 443     yes
         web      db       icmp    yes",
    );
}

#[test]
fn a_selected_pod_is_isolated_in_the_directions_of_the_policy() {
    check(
        &[("shop", json!({"podSelector": app("db")}))],
        "web      db       5432    no
         card     db       5432    no
         internet db       5432    no
         web      db       icmp    no
         db       db       5432    yes
         db       web      80      yes
         db       internet 443     yes
         card     web      80      yes",
    );
    check(
        &[(
            "shop",
            json!({"podSelector": app("db"), "policyTypes": ["Egress"]}),
        )],
        "web      db       5432    yes
         db       web      80      no
         db       card     9000    no
         db       internet 443     no
         db       db       5432    yes",
    );
    check(
        &[(
            "shop",
            json!({"podSelector": app("db"), "policyTypes": ["Ingress", "Egress"]}),
        )],
        "web      db       5432    no
         db       web      80      no",
    );

    // Without `policyTypes`, rules for egress isolate in both directions.
    check(
        &[(
            "shop",
            json!({"podSelector": app("db"), "egress": [{"to": [{"podSelector": app("web")}]}]}),
        )],
        "web      db       5432    no
         db       web      80      yes
         db       api      8080    no",
    );
}

#[test]
fn an_empty_selector_selects_the_namespace() {
    check(
        &[("shop", json!({"podSelector": {}, "ingress": []}))],
        "web      db       5432    no
         card     web      80      no
         web      card     9000    yes
         log      card     9000    yes",
    );
    check(
        &[("shop", json!({"podSelector": {}, "ingress": [{}]}))],
        "web      db       5432    yes
         internet web      80      yes
         web      db       icmp    yes",
    );
}

#[test]
fn peers_are_found_by_pod_and_namespace() {
    // Only in the policy's namespace.
    check(
        &[(
            "shop",
            json!({"podSelector": app("db"), "ingress": [{"from": [{"podSelector": {}}]}]}),
        )],
        "web      db       5432    yes
         api      db       5432    yes
         card     db       5432    no
         internet db       5432    no",
    );
    check(
        &[(
            "shop",
            json!({"podSelector": app("db"), "ingress": [{"from": [{"namespaceSelector": team("money")}]}]}),
        )],
        "card     db       5432    yes
         web-bank db       5432    yes
         web      db       5432    no
         log      db       5432    no",
    );
    check(
        &[(
            "shop",
            json!({"podSelector": app("db"), "ingress": [{"from": [{"namespaceSelector": {}}]}]}),
        )],
        "card     db       5432    yes
         web      db       5432    yes
         log      db       5432    yes
         office   db       5432    no",
    );

    // Both at once: these pods in these namespaces.
    let both = json!({"namespaceSelector": team("money"), "podSelector": app("card")});
    check(
        &[(
            "shop",
            json!({"podSelector": app("db"), "ingress": [{"from": [both]}]}),
        )],
        "card     db       5432    yes
         web-bank db       5432    no
         web      db       5432    no",
    );

    // One after the other: either is enough.
    let either = json!([{"namespaceSelector": team("money")}, {"podSelector": app("web")}]);
    check(
        &[(
            "shop",
            json!({"podSelector": app("db"), "ingress": [{"from": either}]}),
        )],
        "card     db       5432    yes
         web-bank db       5432    yes
         web      db       5432    yes
         api      db       5432    no",
    );
}

#[test]
fn selectors_have_all_operators() {
    let of = |operator: &str, values: Value| {
        let requirement = json!({"key": "team", "operator": operator, "values": values});
        let from = json!([{"namespaceSelector": {"matchExpressions": [requirement]}}]);
        [(
            "shop",
            json!({"podSelector": app("db"), "ingress": [{"from": from}]}),
        )]
    };
    check(
        &of("In", json!(["money", "other"])),
        "card     db       5432    yes
         web      db       5432    no
         log      db       5432    no",
    );
    check(
        &of("NotIn", json!(["money"])),
        "card     db       5432    no
         web      db       5432    yes
         log      db       5432    yes",
    );
    check(
        &of("Exists", Value::Null),
        "card     db       5432    yes
         web      db       5432    yes
         log      db       5432    no",
    );
    check(
        &of("DoesNotExist", Value::Null),
        "card     db       5432    no
         web      db       5432    no
         log      db       5432    yes",
    );
}

#[test]
fn blocks_have_exceptions() {
    let office = json!({"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.128/25"]}});
    check(
        &[(
            "shop",
            json!({"podSelector": app("web"), "ingress": [{"from": [office]}]}),
        )],
        "office   web      80      yes
         guest    web      80      no
         internet web      80      no
         api      web      80      no",
    );
    let world = json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}});
    check(
        &[(
            "shop",
            json!({"podSelector": app("web"), "policyTypes": ["Egress"], "egress": [{"to": [world]}]}),
        )],
        "web      internet 443     yes
         web      guest    443     yes
         web      db       5432    no
         web      internet icmp    yes",
    );

    // Pods have addresses, too. IPv6 matches none of them.
    let blocks = json!([{"ipBlock": {"cidr": "10.2.0.3/32"}}, {"ipBlock": {"cidr": "::/0"}}]);
    check(
        &[(
            "shop",
            json!({"podSelector": app("web"), "ingress": [{"from": blocks}]}),
        )],
        "card     web      80      yes
         log      web      80      no
         office   web      80      no",
    );
}

#[test]
fn ports_are_numbers_names_or_ranges() {
    let ports = |ports: Value| {
        [(
            "shop",
            json!({"podSelector": {}, "ingress": [{"ports": ports}]}),
        )]
    };
    check(
        &ports(
            json!([{"port": 80}, {"port": 53, "protocol": "UDP"}, {"port": 7, "protocol": "SCTP"}]),
        ),
        "card     web      80      yes
         card     web      81      no
         card     web      80/UDP  no
         card     web      53/UDP  yes
         card     web      53      no
         card     web      7/SCTP  yes
         card     web      7       no
         card     web      icmp    no",
    );
    check(
        &ports(json!([{"port": 8000, "endPort": 8080}])),
        "card     web      7999    no
         card     web      8000    yes
         card     web      8040    yes
         card     web      8080    yes
         card     web      8081    no
         card     web      8040/UDP no",
    );
    check(
        &ports(json!([{"protocol": "UDP"}])),
        "card     web      1/UDP   yes
         card     web      65535/UDP yes
         card     web      80      no
         card     web      icmp    no",
    );

    // Every pod has its own port of this name, or none.
    check(
        &ports(json!([{"port": "http"}, {"port": "dns", "protocol": "UDP"}])),
        "card     web      80      yes
         card     web      8080    no
         card     api      8080    yes
         card     api      80      no
         card     api      53/UDP  yes
         card     api      53      no
         card     db       5432    no",
    );
}

#[test]
fn ports_of_outgoing_connections_are_the_peers() {
    let to = |to: Value, port: Value| {
        let rule = json!({"to": to, "ports": [{"port": port}]});
        [(
            "shop",
            json!({"podSelector": app("web"), "policyTypes": ["Egress"], "egress": [rule]}),
        )]
    };
    check(
        &to(json!([{"podSelector": app("db")}]), json!(5432)),
        "web      db       5432    yes
         web      db       22      no
         web      api      5432    no
         api      db       22      yes",
    );
    check(
        &to(json!([{"namespaceSelector": {}}]), json!("http")),
        "web      api      8080    yes
         web      api      80      no
         web      card     9000    yes
         web      card     80      no
         web      db       5432    no
         web      office   80      no",
    );
    check(
        &to(json!([]), json!("http")),
        "web      card     9000    yes
         web      office   9000    no",
    );
}

#[test]
fn several_policies_add_up() {
    let from = |name: &str, port: u16| {
        let rule = json!({"from": [{"podSelector": app(name)}], "ports": [{"port": port}]});
        ("shop", json!({"podSelector": app("db"), "ingress": [rule]}))
    };
    check(
        &[
            ("shop", json!({"podSelector": {}})),
            from("web", 5432),
            from("api", 22),
        ],
        "web      db       5432    yes
         web      db       22      no
         api      db       22      yes
         api      db       5432    no
         api      web      80      no",
    );
    // Policies select only pods of their own namespace.
    check(
        &[("bank", json!({"podSelector": {}}))],
        "web      card     9000    no
         log      web-bank 80      no
         card     web      80      yes",
    );
}

#[test]
fn both_ends_have_to_allow_a_connection() {
    let egress = json!({"podSelector": app("web"), "policyTypes": ["Egress"], "egress": [{"to": [{"podSelector": app("db")}]}]});
    let ingress =
        json!({"podSelector": app("db"), "ingress": [{"from": [{"podSelector": app("api")}]}]});
    check(
        &[("shop", egress.clone()), ("shop", ingress)],
        "web      db       5432    no
         api      db       5432    yes
         web      api      8080    no",
    );
    let ingress =
        json!({"podSelector": app("db"), "ingress": [{"from": [{"podSelector": app("web")}]}]});
    check(
        &[("shop", egress), ("shop", ingress)],
        "web      db       5432    yes
         api      db       5432    no",
    );
}

#[test]
fn gaps_between_ports_stay_closed() {
    let ports = json!([
        {"port": 10, "endPort": 30}, {"port": 15}, {"port": 31}, {"port": 33}, {"port": 65535},
        {"port": 32, "protocol": "UDP"}, {"port": "http"},
    ]);
    check(
        &[(
            "shop",
            json!({"podSelector": {}, "ingress": [{"from": [{"podSelector": app("db")}], "ports": ports}]}),
        )],
        "db       web      9       no
         db       web      20      yes
         db       web      31      yes
         db       web      32      no
         db       web      32/UDP  yes
         db       web      33      yes
         db       web      34      no
         db       web      80      yes
         db       api      80      no
         db       web      65535   yes
         card     web      20      no
         card     web      80      no",
    );
}

#[test]
fn an_exception_concerns_only_its_own_block() {
    let most = json!({"ipBlock": {"cidr": "192.0.0.0/8", "except": ["192.0.2.0/24"]}});
    let unreadable = json!({"ipBlock": {"cidr": "192.0.0.0/8", "except": ["192.0.02.0/24"]}});
    let from = json!([most, unreadable, {"ipBlock": {"cidr": "192.0.2.0/25"}}]);
    check(
        &[(
            "shop",
            json!({"podSelector": {}, "ingress": [{"from": from}]}),
        )],
        "office   web      80      yes
         guest    web      80      no",
    );
}

/// Allows `office` and further hosts to reach odd ports of `web`.
fn large(peers: usize, ports: usize) -> Value {
    let peers = (1..peers)
        .map(|n| format!("198.18.{}.{}/32", n / 256, n % 256))
        .chain(["192.0.2.10/32".to_owned()]);
    let from = Value::from_iter(peers.map(|cidr| json!({"ipBlock": {"cidr": cidr}})));
    let ports = Value::from_iter((0..ports).map(|n| json!({"port": 2 * n + 1})));
    json!({"podSelector": app("web"), "ingress": [{"from": from, "ports": ports}]})
}

#[test]
fn a_rule_costs_the_sum_of_its_peers_and_ports() {
    let node = Node::new(&table(1, &[("shop", large(1000, 1000))]));
    let of_pod = node
        .chains
        .keys()
        .find(|name| matches!(name.0, Kind::Pod(_)))
        .unwrap();
    assert!(
        (2000..2010).contains(&node.visited(*of_pod)),
        "{}",
        node.visited(*of_pod)
    );
}

#[test]
fn a_policy_past_a_limit_allows_nothing_and_leaves_others_in_force() {
    let other =
        json!({"podSelector": app("web"), "ingress": [{"from": [{"podSelector": app("db")}]}]});
    let many_rules = |count| json!({"podSelector": app("web"), "ingress": vec![json!({}); count]});
    for (spec, verdict) in [
        (large(1, POLICY_ENTRIES_MAX - 1), "yes"),
        (large(1, POLICY_ENTRIES_MAX), "no"),
        (many_rules(POLICY_RULES_MAX), "yes"),
        (many_rules(POLICY_RULES_MAX + 1), "no"),
    ] {
        let expected = format!("office web 81 {verdict}\ndb web 81 yes\noffice api 81 yes");
        check(&[("shop", spec), ("shop", other.clone())], &expected);
    }
}
