use std::fmt::Write as _;

use expect_test::{Expect, expect};

use super::*;

/// `address pods link [key]`, where `-` is no link.
fn node(text: &str) -> Node {
    let words: Vec<&str> = text.split_whitespace().collect();
    let network = |text: &str| Network::parse(text).unwrap();
    let link = Some(words[2]).filter(|link| *link != "-").map(network);
    let key = words.get(3).map(|key| [key.as_bytes()[0]; 32]);
    Node {
        address: words[0].parse().unwrap(),
        pods: words[1].parse().unwrap(),
        link,
        key,
    }
}

fn check(mode: &str, own: &str, others: &str, expected: &Expect) {
    let node_of = node(own);
    let addresses = BTreeSet::from([node_of.address, IpAddr::from([192, 0, 2, 1])]);
    let own = OwnNode {
        mode: mode.parse().unwrap(),
        node: node_of,
        addresses,
    };
    let others: Vec<Node> = others
        .lines()
        .filter(|line| !line.trim().is_empty())
        .map(node)
        .collect();
    let Routes { pods, hops } = routes(&own, &others);
    let mut text = String::new();
    for range in pods {
        let _ = match hops.get(&range) {
            Some(Hop::Direct(address)) => writeln!(text, "{range} via {address}"),
            Some(Hop::Encrypted(address, _)) => writeln!(text, "{range} encrypted to {address}"),
            Some(Hop::Tunnel(address, _)) => writeln!(text, "{range} in packets to {address}"),
            None => writeln!(text, "{range} no route"),
        };
    }
    expected.assert_eq(&text);
}

const OWN: &str = "10.0.0.1 10.244.0.0/24 10.0.0.0/24";

#[test]
fn neighbours_get_direct_routes_and_others_tunnels() {
    let others = "
        10.0.0.2 10.244.1.0/24 10.0.0.0/24
        10.0.1.3 10.244.2.0/24 10.0.1.0/24";
    check(
        "auto",
        OWN,
        others,
        &expect![[r#"
        10.244.0.0/24 no route
        10.244.1.0/24 via 10.0.0.2
        10.244.2.0/24 in packets to 10.0.1.3
    "#]],
    );
    check(
        "routes",
        OWN,
        others,
        &expect![[r#"
        10.244.0.0/24 no route
        10.244.1.0/24 via 10.0.0.2
        10.244.2.0/24 no route
    "#]],
    );
    check(
        "vxlan",
        OWN,
        others,
        &expect![[r#"
        10.244.0.0/24 no route
        10.244.1.0/24 in packets to 10.0.0.2
        10.244.2.0/24 in packets to 10.0.1.3
    "#]],
    );
    check(
        "none",
        OWN,
        others,
        &expect![[r#"
        10.244.0.0/24 no route
        10.244.1.0/24 no route
        10.244.2.0/24 no route
    "#]],
    );
}

#[test]
fn both_ends_decide_alike() {
    let nodes = [
        "10.0.0.1 10.244.0.0/24 10.0.0.0/16",
        "10.0.0.2 10.244.1.0/24 10.0.0.0/24",
        "10.0.1.3 10.244.2.0/24 10.0.1.0/24",
        "10.0.1.4 10.244.3.0/24 10.0.1.4/32",
        "10.0.1.5 10.244.4.0/24 -",
    ];
    for (own, other) in nodes
        .iter()
        .flat_map(|own| nodes.iter().map(move |other| (node(own), node(other))))
    {
        let is_direct = |own: &Node, other: &Node| {
            let own = OwnNode {
                mode: Mode::Auto,
                node: own.clone(),
                addresses: BTreeSet::new(),
            };
            matches!(hop(&own, other, Family::V4), Some(Hop::Direct(_)))
        };
        assert_eq!(
            is_direct(&own, &other),
            is_direct(&other, &own),
            "{own:?} {other:?}"
        );
    }
}

#[test]
fn agents_of_one_machine_need_no_routes() {
    check(
        "auto",
        "127.0.0.1 10.64.0.0/24 127.0.0.0/8",
        "127.0.0.1 10.64.1.0/24 127.0.0.0/8",
        &expect![[r#"
        10.64.0.0/24 no route
        10.64.1.0/24 no route
    "#]],
    );
    check(
        "vxlan",
        OWN,
        "192.0.2.1 10.244.1.0/24 -",
        &expect![[r#"
        10.244.0.0/24 no route
        10.244.1.0/24 no route
    "#]],
    );
}

#[test]
fn claims_of_other_nodes_divert_no_traffic() {
    let others = "
        10.0.0.2 10.244.1.0/24 10.0.0.0/24
        10.0.0.3 10.244.1.0/24 10.0.0.0/24
        10.0.0.4 10.244.0.128/25 10.0.0.0/24
        10.0.0.5 10.0.0.0/25 10.0.0.0/24
        0.0.0.0 10.244.5.0/24 0.0.0.0/0
        224.0.0.1 10.244.6.0/24 0.0.0.0/0
        255.255.255.255 10.244.7.0/24 0.0.0.0/0";
    check(
        "auto",
        OWN,
        others,
        &expect![[r#"
        10.244.0.0/24 no route
        10.244.1.0/24 via 10.0.0.2
        10.244.5.0/24 no route
        10.244.6.0/24 no route
        10.244.7.0/24 no route
    "#]],
    );
}

#[test]
fn wireguard_needs_a_distinct_key_at_both_ends() {
    let own = "10.0.0.1 10.244.0.0/24,fd00::/64 10.0.0.0/24 a";
    let others = "
        10.0.0.2 10.244.1.0/24,fd01::/64 10.0.0.0/24 b
        10.0.1.3 10.244.2.0/24 - c
        10.0.1.4 10.244.3.0/24 - c";
    let auto = expect![[r#"
        10.244.0.0/24 no route
        10.244.1.0/24 via 10.0.0.2
        10.244.2.0/24 encrypted to 10.0.1.3
        10.244.3.0/24 in packets to 10.0.1.4
        fd00::/64 no route
        fd01::/64 in packets to 10.0.0.2
    "#]];
    check("auto", own, others, &auto);
    let always = expect![[r#"
        10.244.0.0/24 no route
        10.244.1.0/24 encrypted to 10.0.0.2
        10.244.2.0/24 encrypted to 10.0.1.3
        10.244.3.0/24 no route
        fd00::/64 no route
        fd01::/64 encrypted to 10.0.0.2
    "#]];
    check("wireguard", own, others, &always);
}
