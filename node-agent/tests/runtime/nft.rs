//! `nft` must list whatever the agent has programmed, and load its own listing. firewalld reads all
//! tables with the same library.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::net::IpAddr;
use std::process::{Command, Stdio};

use kontiki_node_agent::network::policies::kernel::PolicyRules;
use kontiki_node_agent::network::policies::objects::{Pod, Policy};
use kontiki_node_agent::network::routes::{Family, Network};
use kontiki_node_agent::network::services::kernel::ServiceRules;
use kontiki_node_agent::network::services::routes::Route;
use kontiki_node_agent::network::services::{Backend, Frontend, Origin, Protocol, ServiceName};
use kontiki_node_agent::network::{policies, services};
use kontiki_node_agent::runtime::unshare_network_of_thread;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

const BRIDGE: &str = "generated";
const CHANGES: usize = 40;
/// `nft` is slow, so only some states are listed.
const CHANGES_PER_LISTING: usize = 8;

/// Checks the tables of the agent with this bridge, in the network of this thread.
/// `KONTIKI_TEST_NFT` names another version of the program.
pub(crate) fn assert_readable(bridge: &str) {
    let tables = nft(&["list", "tables"], "");
    let own = tables
        .lines()
        .filter(|line| line.contains(&bridge.replace('-', "_")));
    let own: Vec<Vec<&str>> = own.map(|line| line.split(' ').collect()).collect();
    assert!(!own.is_empty(), "{tables}");

    let mut listing = String::new();
    for table in own {
        let json = nft(&[&["--json", "list"], &table[..]].concat(), "");
        serde_json::from_str::<Value>(&json).unwrap();
        listing += &nft(&[&["list"], &table[..]].concat(), "");
    }

    let reloaded = in_new_network(|| {
        nft(&["--file", "-"], &listing);
        nft(&["list", "ruleset"], "")
    });
    assert_eq!(rules(&reloaded), rules(&listing));
}

/// Returns the lines of the chains. The elements of sets have no order, and expire.
fn rules(listing: &str) -> BTreeSet<&str> {
    let chains = listing.split("\tchain ").skip(1);
    chains
        .filter_map(|chain| Some(chain.split_once("\n\t}")?.0))
        .collect()
}

fn in_new_network<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            unshare_network_of_thread().unwrap();
            work()
        });
        thread.join().unwrap()
    })
}

#[track_caller]
pub(crate) fn nft(words: &[&str], input: &str) -> String {
    let program = std::env::var_os("KONTIKI_TEST_NFT").unwrap_or_else(|| "nft".into());
    let mut command = Command::new(program);
    command.args(words).stdin(Stdio::piped());
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = child.spawn().unwrap();

    let stdin = child.stdin.take();
    stdin.unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && complaint.is_empty(),
        "nft {words:?}: {}\n{complaint}",
        output.status
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the same values in each run.
fn generate<S: Strategy>(strategy: S) -> Vec<S::Value> {
    let mut runner = TestRunner::deterministic();
    let tree = vec(strategy, CHANGES).new_tree(&mut runner);
    tree.unwrap().current()
}

fn address(family: Family, host: u8) -> IpAddr {
    match family {
        Family::V4 => [10, 0, 0, host].into(),
        Family::V6 => [0xfd00, 0, 0, 0, 0, 0, 0, host.into()].into(),
    }
}

fn route(family: Family) -> impl Strategy<Value = Route> {
    let backend = (1..5_u8).prop_map(move |host| Backend {
        address: address(family, host),
        port: 8080,
    });
    let source = select(vec![0, 1, 8, 31, family.bits()]).prop_map(move |length| {
        Network::parse(&format!("{}/{length}", address(family, 9))).unwrap()
    });
    let parts = (
        btree_set(backend, 0..4),
        select(vec![None, Some(1), Some(86_400)]),
        any::<bool>(),
        proptest::option::of(btree_set(source, 1..3)),
    );

    parts.prop_map(|(backends, affinity_s, hides_client, sources)| Route {
        local: backends.first().copied().into_iter().collect(),
        backends,
        affinity_s,
        hides_client,
        sources,
        ..Route::default()
    })
}

/// There are few frontends, so that most changes replace a route.
fn frontend_with_route() -> impl Strategy<Value = (Frontend, Route)> {
    select(Family::BOTH.to_vec()).prop_flat_map(|family| {
        let parts = (
            select(vec![Origin::Inside, Origin::Outside]),
            select(vec![family.unspecified(), address(family, 100)]),
            select(vec![Protocol::Tcp, Protocol::Udp]),
        );
        let frontend = parts.prop_map(|(origin, address, protocol)| Frontend {
            origin,
            address,
            protocol,
            port: 80,
        });
        (frontend, route(family))
    })
}

#[test]
fn generated_services_can_be_listed_and_loaded() {
    in_new_network(|| {
        let mut table = services::table::Table::default();
        let mut rules = ServiceRules::new(BRIDGE, &Family::BOTH).for_any_interface();
        rules.replace(&[]).unwrap();

        let changes = generate((0..3_u8, vec(frontend_with_route(), 0..8)));
        for (step, (name, routes)) in (1..).zip(changes) {
            let name = ServiceName {
                namespace: "n".to_owned(),
                name: name.to_string(),
            };
            let changes = table.update([(name, BTreeMap::from_iter(routes))]);
            rules.change(&changes).unwrap();
            if step % CHANGES_PER_LISTING == 0 {
                assert_readable(BRIDGE);
            }
        }

        // The changes have left no chain of a frontend that a new table would lack.
        let sticky_chains = || nft(&["list", "chains"], "").matches("sticky").count();
        let after_changes = sticky_chains();
        rules.replace(&table.elements()).unwrap();
        assert_eq!(after_changes, sticky_chains());
        assert_ne!(after_changes, 0);
    });
}

fn policy_rule(peers_key: &'static str) -> impl Strategy<Value = Value> {
    let peer = select(vec![
        json!({"podSelector": {"matchLabels": {"app": "1"}}}),
        json!({"podSelector": {}}),
        json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.1/32", "10.8.0.0/13"]}}),
        json!({"ipBlock": {"cidr": "fd00::/9"}}),
    ]);
    let port = select(vec![
        json!({"port": 80}),
        json!({"port": "web"}),
        json!({"protocol": "UDP", "port": 1000, "endPort": 2000}),
        json!({"protocol": "SCTP"}),
    ]);
    (vec(peer, 0..3), vec(port, 0..3))
        .prop_map(move |(peers, ports)| json!({peers_key: peers, "ports": ports}))
}

#[test]
fn generated_policies_can_be_listed_and_loaded() {
    in_new_network(|| {
        let mut table = policies::table::Table::default();
        for host in 1..4 {
            let pod = json!({
                "metadata": {"namespace": "n", "labels": {"app": host.to_string()}},
                "spec": {"containers": [{"name": "c", "ports": [{"name": "web", "containerPort": 81}]}]},
            });
            let addresses = Family::BOTH.map(|family| address(family, host)).to_vec();
            let pod = Pod::with_addresses(&serde_json::from_value(pod).unwrap(), addresses);
            table.set_pod(&host.to_string(), pod, true);
        }
        table.update();
        let mut rules = PolicyRules::new(BRIDGE);
        rules.replace(&table.contents()).unwrap();

        let rules_of = |key| vec(policy_rule(key), 0..3);
        let changes = generate((0..3_u8, rules_of("from"), rules_of("to")));
        for (step, (name, ingress, egress)) in (1..).zip(changes) {
            let policy = json!({
                "metadata": {"namespace": "n", "name": name.to_string()},
                "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"], "ingress": ingress, "egress": egress},
            });
            let policy = Policy::new(&serde_json::from_value(policy).unwrap());
            table.set_policy(&format!("n/{name}"), Some(policy));
            rules.change(&table.update()).unwrap();
            if step % CHANGES_PER_LISTING == 0 {
                assert_readable(BRIDGE);
            }
        }
    });
}
