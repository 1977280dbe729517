//! Passes seeded objects with the longest lists, largest numbers and oddest strings through the
//! agent's pure functions.
//!
//! Nothing may panic, and what is built must be bounded by a named limit or by the sum of the
//! object's lists. The objects ignore the API's limits, as stored ones may.
//! `KONTIKI_EXTREME_SEEDS=1000` runs more seeds.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::ingress::HostOwners;
use kontiki_rules::network::limits::{
    POLICY_ENTRIES_MAX, SERVICE_FRONTENDS_MAX, SERVICE_SOURCES_MAX,
};
use kontiki_rules::text::is_plain;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::limits::SERVICE_CHOICES_MAX;
use crate::network::services::routes::{NodeView, routes};
use crate::network::services::{ServiceName, host_ports};
use crate::network::{ingress, policies};
use crate::pod::admission;
use crate::pod::machine::{Input, Machine};
use crate::pod::room::{Grant, Room};
use crate::pod::status;
use crate::spec::name_resolution::NodeNames;
use crate::spec::{name_resolution, resources, spec_of};

const SEEDS_DEFAULT: u64 = 12;
const LONG: usize = 1500;

struct Dice(StdRng);

impl Dice {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.0).unwrap().clone()
    }

    /// Long half of the time, so that two long lists meet often.
    fn list(&mut self, mut item: impl FnMut(&mut Self, usize) -> Value) -> Value {
        let length = self.pick(&[0, 1, 3, LONG, LONG, LONG]);
        (0..length).map(|index| item(self, index)).collect()
    }

    fn port(&mut self) -> u16 {
        let any = self.0.random_range(1..=u16::MAX);
        self.pick(&[1, u16::MAX, any, any, any])
    }

    fn protocol(&mut self) -> &'static str {
        self.pick(&["TCP", "UDP", "SCTP"])
    }

    fn text(&mut self) -> &'static str {
        self.pick(&[
            "",
            "a",
            "a b",
            "a\nb",
            "\x1b[2J",
            "\0",
            "%",
            "%ff",
            "é\u{202e}",
            "/",
            "/a/",
            "$(A)",
        ])
    }

    fn quantities(&mut self) -> Value {
        let mut one = || self.pick(&["0", "1n", "1", "8Ei", "9223372036854775807", "1e18", "1e30"]);
        json!({"cpu": one(), "memory": one(), "ephemeral-storage": one()})
    }
}

fn for_each_seed(check: impl Fn(&mut Dice)) {
    let seeds =
        std::env::var("KONTIKI_EXTREME_SEEDS").map_or(SEEDS_DEFAULT, |text| text.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        check(&mut Dice(StdRng::seed_from_u64(seed)));
    }
}

fn typed<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn address(index: usize) -> IpAddr {
    Ipv4Addr::from_bits(0xc612_0000 + index as u32).into()
}

#[test]
fn a_policy_becomes_no_more_rules_than_it_has_entries() {
    for_each_seed(|dice| {
        let mut peers = dice.list(|dice, n| {
            if dice.pick(&[true, false]) {
                json!({"ipBlock": {"cidr": format!("{}/32", address(n))}})
            } else {
                let absent = json!({"key": format!("k{n}"), "operator": "DoesNotExist"});
                json!({"podSelector": {"matchExpressions": [absent]}})
            }
        });
        let except = dice.list(|_, n| format!("{}/32", address(n)).into());
        peers
            .as_array_mut()
            .unwrap()
            .push(json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": except}}));
        let ports = dice.list(|dice, n| {
            let port = [
                dice.port().into(),
                dice.port().into(),
                format!("p{n}").into(),
            ];
            json!({"protocol": dice.protocol(), "port": dice.pick::<Value>(&port)})
        });
        let spec = json!({"ingress": [{"from": peers, "ports": ports}], "egress": [{"to": peers, "ports": ports}]});
        let named =
            dice.list(|dice, n| json!({"name": format!("p{n}"), "containerPort": dice.port()}));
        let pod = typed(
            json!({"metadata": {"namespace": "n"}, "spec": {"containers": [{"name": "c", "ports": named}]}}),
        );

        let mut table = policies::table::Table::default();
        let policy = typed(json!({"metadata": {"namespace": "n"}, "spec": spec}));
        table.set_policy("n/p", Some(policies::objects::Policy::new(&policy)));
        table.set_pod(
            "p",
            policies::objects::Pod::with_addresses(&pod, vec![address(0)]),
            true,
        );

        let changes = table.update();
        assert!(
            changes
                .new_chains
                .iter()
                .map(|chain| chain.steps.len())
                .sum::<usize>()
                <= POLICY_ENTRIES_MAX
        );
        assert!(changes.added.len() <= 2 * LONG);
    });
}

#[test]
fn the_routes_of_a_service_stay_within_the_limits() {
    for_each_seed(|dice| {
        let ports = dice.list(|dice, n| {
            json!({"name": format!("p{n}"), "port": n + 1, "nodePort": dice.port(), "protocol": dice.protocol()})
        });
        let spec = json!({
            "clusterIP": "10.96.0.7", "ports": ports, "externalIPs": dice.list(|_, n| json!(address(n))),
            "loadBalancerSourceRanges": dice.list(|_, n| format!("{}/32", address(n)).into()),
            "externalTrafficPolicy": dice.pick(&["Local", "Cluster"]), "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": dice.pick(&[i32::MIN, 0, i32::MAX])}},
        });
        let service = typed(
            json!({"spec": spec, "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}),
        );
        let endpoints = dice.list(
            |dice, n| json!({"addresses": [address(n)], "nodeName": dice.pick(&["", "other"])}),
        );
        let slice = typed(json!({"addressType": "IPv4", "ports": ports, "endpoints": endpoints}));

        let name = ServiceName {
            namespace: "n".to_owned(),
            name: "s".to_owned(),
        };

        let routes = routes(&name, &service, [&slice].into_iter(), &NodeView::default());
        assert!(routes.len() <= 5 * SERVICE_FRONTENDS_MAX);
        assert!(
            routes
                .values()
                .map(|route| route.backends.len())
                .sum::<usize>()
                <= SERVICE_CHOICES_MAX
        );
        assert!(
            routes
                .values()
                .flat_map(|route| route.sources.iter().flatten())
                .count()
                <= 2 * SERVICE_SOURCES_MAX
        );
    });
}

#[test]
fn any_ingress_answers_any_request() {
    for_each_seed(|dice| {
        let backend = json!({"service": {"name": "s", "port": {"number": dice.port()}}});
        let path = |dice: &mut Dice, _| {
            let kind = dice.pick(&["Exact", "Prefix"]);
            json!({"path": dice.text(), "pathType": kind, "backend": backend})
        };
        let mut rules = dice
            .list(|dice, n| json!({"host": format!("{}{n}.org", dice.pick(&["", "*.", "a."]))}));
        rules
            .as_array_mut()
            .unwrap()
            .push(json!({"http": {"paths": dice.list(path)}}));
        let spec = json!({"rules": rules, "defaultBackend": backend});
        let all = ["a", "b"]
            .map(|namespace| typed(json!({"metadata": {"namespace": namespace}, "spec": spec})));

        let table = ingress::table::Table::new(&all, &HostOwners::new(&all, [dice.text()]));

        for host in ["a.1.org", "1.org", dice.text()] {
            let target = table.find(host, dice.text()).unwrap().unwrap();
            let ingress::Backend::Service { name, .. } = &target.backend else {
                panic!("{host}")
            };
            assert_eq!(name.namespace, "a");
        }
    });
}

fn pod(dice: &mut Dice) -> Pod {
    let ports = dice.list(
        |dice, _| json!({"containerPort": 1, "hostPort": dice.port(), "hostIP": dice.text()}),
    );
    let container = |dice: &mut Dice, name: &str| {
        let resources = json!({"requests": dice.quantities(), "limits": dice.quantities()});
        json!({"name": name, "ports": ports, "resources": resources})
    };
    let options =
        dice.list(|dice, n| json!({"name": format!("o{n}{}", dice.text()), "value": dice.text()}));
    let spec = json!({
        "containers": [container(dice, "a"), container(dice, "b")], "initContainers": [container(dice, "i")],
        "overhead": dice.quantities(), "hostnameOverride": dice.text(), "dnsConfig": {"options": options},
        "terminationGracePeriodSeconds": dice.pick(&[i64::MIN, 0, i64::MAX]),
        "activeDeadlineSeconds": dice.pick(&[1, i32::MAX]),
    });

    let metadata = json!({
        "name": "p", "namespace": "n", "deletionGracePeriodSeconds": dice.pick(&[0, i64::MAX]),
        "deletionTimestamp": dice.pick(&[None, Some("0001-01-01T00:00:00Z"), Some("9999-12-01T00:00:00Z")]),
    });
    typed(json!({"metadata": metadata, "spec": spec}))
}

#[test]
fn any_pod_is_admitted_or_rejected_and_gets_plain_files() {
    for_each_seed(|dice| {
        let pod = Arc::new(pod(dice));
        let now = Timestamp::UNIX_EPOCH;
        let spec = spec_of(&pod);
        let node = NodeNames::default();

        // The results do not matter: these calls only must not panic.
        let _ = admission::decide(&pod, &[&Grant::new(pod.clone())], &Room::default(), None);
        let _ = (
            resources::pod_limits(spec),
            resources::ephemeral_storage(spec),
        );
        resources::oom_score_adj(
            spec,
            &resources::pod_amounts(spec),
            dice.pick(&[1, u64::MAX]),
        );

        assert!(host_ports::host_ports(&pod, address(0)).len() <= 2 * LONG);
        assert!(is_plain(&name_resolution::names(spec, "p", "n", &node).0));
        assert!(is_plain(
            name_resolution::resolv_conf(spec, "n", &node, &[])
                .0
                .trim_end()
        ));

        let mut machine = Machine::new(pod.clone(), now);
        for input in [
            Input::Pod(pod.clone()),
            Input::VolumesReady,
            Input::SandboxLost,
            Input::Gone,
        ] {
            machine.next(now);
            machine.handle(input, now);
            status::of(&machine, None, &[], now);
        }
    });
}
