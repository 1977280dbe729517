//! The proxy of a node with the range 10.1.0.0/24 acts for the namespace `shop`.

use kube::runtime::watcher::Event;
use serde_json::{Value, json};

use super::*;

const OWN_POD: &str = "10.1.0.2:80";
const BANK_POD: &str = "10.1.0.3:80";
const OPEN_POD: &str = "10.1.1.4:80";
const OUTSIDE: &str = "198.51.100.1:443";

pub(in crate::network::ingress) fn add_pod(isolation: &mut Isolation, namespace: &str, ip: &str) {
    let container = json!({"name": "c", "ports": [{"name": "http", "containerPort": 80}]});
    let pod = json!({
        "metadata": {"namespace": namespace, "labels": {"app": "web"}},
        "spec": {"containers": [container]}, "status": {"podIP": ip},
    });
    let pod = Pod::of(&serde_json::from_value(pod).unwrap());
    let uid = format!("{namespace} {ip}");
    isolation.set(Subject::Pod { uid }, pod.map(Fact::Pod));
}

pub(in crate::network::ingress) fn add_policy(
    isolation: &mut Isolation,
    namespace: &str,
    spec: &Value,
) {
    let policy = json!({"metadata": {"namespace": namespace}, "spec": spec});
    let subject = Subject::Policy {
        namespace: namespace.to_owned(),
        name: "p".to_owned(),
    };
    isolation.set(
        subject,
        Some(Fact::Policy(serde_json::from_value(policy).unwrap())),
    );
}

fn cluster(namespace: &str, policy: &Value) -> Isolation {
    let mut isolation = Isolation::default();
    for (name, ip) in [
        ("shop", "10.1.0.2"),
        ("bank", "10.1.0.3"),
        ("open", "10.1.1.4"),
    ] {
        add_pod(&mut isolation, name, ip);
        let labels = Labels::from([("name".to_owned(), name.to_owned())]);
        isolation.set(
            Subject::Namespace(name.to_owned()),
            Some(Fact::Namespace(labels)),
        );
    }
    for number in [0, 1] {
        let node = Fact::Node {
            address: [192, 0, 2, 10 + number].into(),
            ranges: vec![format!("10.1.{number}.0/24")],
            is_own: number == 0,
        };
        isolation.set(Subject::Node(number.to_string()), Some(node));
    }

    add_policy(&mut isolation, namespace, policy);
    isolation.set(Subject::Lists, Some(Fact::Complete));
    isolation
}

/// One Service in `bank`, and one in `open`.
fn services() -> Objects {
    let mut objects = Objects::default();
    for (namespace, number, pod) in [("bank", 3, "10.1.0.3"), ("open", 4, "10.1.1.4")] {
        let labels = json!({"kubernetes.io/service-name": "web"});
        let metadata = json!({"namespace": namespace, "name": "web", "labels": labels});
        let service = json!({
            "metadata": metadata,
            "spec": {
                "clusterIPs": [format!("10.96.0.{number}")],
                "externalIPs": [format!("203.0.113.{number}")],
                "ports": [{"port": 8000, "nodePort": 30000 + number}],
            },
            "status": {"loadBalancer": {"ingress": [{"ip": format!("203.0.113.1{number}")}]}},
        });
        let slice = json!({
            "metadata": metadata, "addressType": "IPv4",
            "ports": [{"port": 80}], "endpoints": [{"addresses": [pod]}],
        });

        let changed = &mut BTreeSet::new();
        objects.apply_service(
            Event::Apply(serde_json::from_value(service).unwrap()),
            changed,
        );
        objects.apply_slice(
            Event::Apply(serde_json::from_value(slice).unwrap()),
            changed,
        );
    }
    objects
}

fn allows(isolation: &Isolation, target: &str, way: Way) -> bool {
    isolation.allows(&services(), "shop", target.parse().unwrap(), way)
}

fn closed() -> Value {
    json!({"policyTypes": ["Ingress", "Egress"]})
}

#[test]
fn an_isolated_pod_is_closed_at_every_address_that_leads_to_it() {
    let isolation = cluster("bank", &closed());
    for (isolated, open) in [
        (BANK_POD, OPEN_POD),
        ("10.96.0.3:8000", "10.96.0.4:8000"),
        ("203.0.113.3:8000", "203.0.113.4:8000"),
        ("203.0.113.13:8000", "203.0.113.14:8000"),
        ("192.0.2.11:30003", "192.0.2.11:30004"),
    ] {
        for way in [Way::Name, Way::OwnService] {
            assert!(!allows(&isolation, isolated, way), "{isolated} {way:?}");
            assert!(allows(&isolation, open, way), "{open} {way:?}");
        }
    }
    assert!(allows(&isolation, "198.51.100.1:30003", Way::Name));
}

#[test]
fn an_isolated_pod_admits_the_proxy_as_a_pod_without_labels() {
    let of = |name| json!({"matchLabels": {"name": name}});
    let from = |peer| json!({"from": [peer]});
    let block = |cidr| from(json!({"ipBlock": {"cidr": cidr}}));
    let web = json!({"matchLabels": {"app": "web"}});

    for (rule, expected) in [
        (json!({}), true),
        (from(json!({"namespaceSelector": of("shop")})), true),
        (from(json!({"namespaceSelector": of("open")})), false),
        (
            from(json!({"namespaceSelector": of("shop"), "podSelector": web})),
            false,
        ),
        (from(json!({"podSelector": {}})), false),
        // The nodes, and the proxy's address on the bridge.
        (block("192.0.2.0/24"), false),
        (block("10.1.0.0/31"), false),
        (block("10.1.0.0/16"), true),
        (
            from(json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}})),
            false,
        ),
        (json!({"ports": [{"port": 80}]}), true),
        (json!({"ports": [{"port": "http"}]}), true),
        (json!({"ports": [{"port": 81}]}), false),
        (json!({"ports": [{"port": 80, "protocol": "UDP"}]}), false),
    ] {
        let isolation = cluster("bank", &json!({"ingress": [rule]}));
        assert_eq!(allows(&isolation, BANK_POD, Way::Name), expected, "{rule}");
    }
}

#[test]
fn egress_policies_apply_except_to_what_the_namespace_publishes_itself() {
    let isolation = cluster("shop", &closed());
    assert!(allows(&isolation, OWN_POD, Way::OwnService));
    assert!(allows(&isolation, OWN_POD, Way::Name));
    assert!(!allows(&isolation, OPEN_POD, Way::Name));
    assert!(!allows(&isolation, OUTSIDE, Way::Name));

    let to = json!([{"ipBlock": {"cidr": "198.51.100.0/24"}}, {"namespaceSelector": {}}]);
    let isolation = cluster("shop", &json!({"egress": [{"to": to}]}));
    assert!(allows(&isolation, OUTSIDE, Way::Name));
    assert!(allows(&isolation, "10.96.0.4:8000", Way::Name));
    assert!(!allows(&isolation, "198.51.101.1:443", Way::Name));
}

#[test]
fn what_is_not_known_yet_is_closed_to_all_but_its_own_service() {
    let mut isolation = cluster("bank", &closed());
    let uid = "bank 10.1.0.3".to_owned();
    isolation.set(Subject::Pod { uid }, None);
    assert!(!allows(&isolation, BANK_POD, Way::Name));
    assert!(allows(&isolation, BANK_POD, Way::OwnService));

    isolation.set(Subject::Lists, None);
    assert!(!allows(&isolation, OPEN_POD, Way::Name));
    assert!(allows(&isolation, OWN_POD, Way::OwnService));
}

#[test]
fn an_earlier_holder_of_an_address_does_not_open_it() {
    let mut isolation = cluster("bank", &closed());
    add_pod(&mut isolation, "shop", "10.1.0.3");
    assert!(!allows(&isolation, BANK_POD, Way::Name));
}
