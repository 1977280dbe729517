use std::collections::BTreeSet;

use expect_test::expect;
use kube::runtime::watcher::Event;
use serde_json::{Value, json};

use super::super::message::{PTR, SOA, TXT};
use super::*;

fn objects() -> Objects {
    let mut objects = Objects::default();
    let mut changed = BTreeSet::new();
    let mut service = |name: &str, spec: Value| {
        let service = json!({"metadata": {"namespace": "shop", "name": name}, "spec": spec});
        objects.apply_service(
            Event::Apply(serde_json::from_value(service).unwrap()),
            &mut changed,
        );
    };
    let port = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
    service("web", json!({"clusterIP": "10.96.0.7", "ports": port}));
    service("db", json!({"clusterIP": "None", "ports": port}));
    service(
        "outside",
        json!({"type": "ExternalName", "externalName": "Example.org."}),
    );
    service("empty", json!({"clusterIP": "None", "ports": port}));
    service(
        "address",
        json!({"type": "ExternalName", "externalName": "192.0.2.1"}),
    );
    for (name, target) in [
        ("to-web", "web"),
        ("to-to-web", "to-web"),
        ("to-outside", "outside"),
        ("to-nothing", "x"),
        ("circle", "circle"),
    ] {
        service(
            name,
            json!({"type": "ExternalName", "externalName": format!("{target}.shop.svc.cluster.local")}),
        );
    }
    let db = json!([
        {"addresses": ["10.1.0.2"], "hostname": "db-0"},
        {"addresses": ["10.1.0.3"]},
        {"addresses": ["10.1.0.4"], "conditions": {"ready": false}},
    ]);
    let web = json!([
        {"addresses": ["10.1.0.2"]},
        {"addresses": ["10.1.0.5"], "hostname": "web-0"},
        {"addresses": ["10.1.0.6"]},
    ]);
    for (service, endpoints) in [("db", db), ("web", web)] {
        let slice = json!({
            "metadata": {"namespace": "shop", "name": service, "labels": {"kubernetes.io/service-name": service}},
            "addressType": "IPv4",
            "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
            "endpoints": endpoints,
        });
        objects.apply_slice(
            Event::Apply(serde_json::from_value(slice).unwrap()),
            &mut changed,
        );
    }
    objects
}

/// The answer in the manner of a zone file.
fn shown(name: &str, kind: u16) -> String {
    let (zone, objects) = (Zone::new("cluster.local"), objects());
    let data = |record: &Record| match &record.data {
        Data::Address(address) => address.to_string(),
        Data::Alias(name) | Data::Pointer(name) => name.to_string(),
        Data::Text(text) => text.clone(),
        Data::Service {
            weight,
            port,
            target,
        } => format!("{weight} {port} {target}"),
        Data::Authority { server, .. } => server.to_string(),
    };
    match zone.find(&objects, &Name::new(name), kind) {
        Outcome::Found {
            answers,
            additional,
        } => {
            let mut lines: Vec<String> = answers.iter().map(data).collect();
            lines.extend(
                additional
                    .iter()
                    .map(|record| format!("+ {} {}", record.name, data(record))),
            );
            lines.join("\n")
        }
        Outcome::Outside { aliases, target } => Vec::from_iter(
            aliases
                .iter()
                .map(data)
                .chain([format!("ask for {target}")]),
        )
        .join("\n"),
        other => format!("{other:?}"),
    }
}

#[test]
fn services_and_endpoints_have_addresses() {
    let found = |name: &str| shown(name, A);
    assert_eq!(found("web.shop.svc.cluster.local"), "10.96.0.7");
    assert_eq!(found("WEB.shop.svc.cluster.local."), "10.96.0.7");
    assert_eq!(found("db.shop.svc.cluster.local"), "10.1.0.2\n10.1.0.3");
    assert_eq!(found("db-0.db.shop.svc.cluster.local"), "10.1.0.2");
    assert_eq!(found("10-1-0-3.db.shop.svc.cluster.local"), "10.1.0.3");
    assert_eq!(found("10-9-8-7.shop.pod.cluster.local"), "10.9.8.7");
}

#[test]
fn endpoints_have_names_also_if_their_service_has_an_address() {
    assert_eq!(shown("web-0.web.shop.svc.cluster.local", A), "10.1.0.5");
    assert_eq!(shown("10-1-0-6.web.shop.svc.cluster.local", A), "10.1.0.6");
    assert_eq!(
        shown("6.0.1.10.in-addr.arpa", PTR),
        "10-1-0-6.web.shop.svc.cluster.local"
    );
    let ports = shown("web-0.web.shop.svc.cluster.local", SRV);
    assert_eq!(
        ports,
        "100 8080 web-0.web.shop.svc.cluster.local\n+ web-0.web.shop.svc.cluster.local 10.1.0.5"
    );
}

#[test]
fn a_headless_service_without_ready_endpoints_has_no_name() {
    for (name, kind) in [
        ("empty", A),
        ("empty", SRV),
        ("_http._tcp.empty", SRV),
        ("10-1-0-4.db", A),
    ] {
        assert_eq!(
            shown(&format!("{name}.shop.svc.cluster.local"), kind),
            "NoSuchName",
            "{name}"
        );
    }
}

#[test]
fn external_names_are_followed_to_their_addresses() {
    for (service, kind, expected) in [
        ("outside", A, "example.org\nask for example.org"),
        (
            "to-outside",
            AAAA,
            "outside.shop.svc.cluster.local\nexample.org\nask for example.org",
        ),
        (
            "to-to-web",
            A,
            "to-web.shop.svc.cluster.local\nweb.shop.svc.cluster.local\n10.96.0.7",
        ),
        ("to-to-web", CNAME, "to-web.shop.svc.cluster.local"),
        ("to-web", AAAA, ""),
        ("outside", SRV, ""),
        ("to-nothing", A, ""),
        ("circle", A, ""),
        ("address", A, "NoSuchName"),
        ("x.outside", A, "NoSuchName"),
    ] {
        assert_eq!(
            shown(&format!("{service}.shop.svc.cluster.local"), kind),
            expected,
            "{service} {kind}"
        );
    }
}

#[test]
fn a_name_without_such_records_differs_from_no_name() {
    assert_eq!(shown("web.shop.svc.cluster.local", AAAA), "");
    for name in [
        "shop.svc.cluster.local",
        "svc.cluster.local",
        "cluster.local",
    ] {
        assert_eq!(shown(name, A), "", "{name}");
    }
    for name in [
        "web.default.svc.cluster.local",
        "none.shop.svc.cluster.local",
        "x.web.shop.svc.cluster.local",
    ] {
        assert_eq!(shown(name, A), "NoSuchName", "{name}");
    }

    // What a search list makes of other names.
    assert_eq!(shown("example.org.shop.svc.cluster.local", A), "NoSuchName");
    assert_eq!(shown("example.org.cluster.local", A), "NoSuchName");

    for name in ["example.org", "mycluster.local", "local"] {
        assert_eq!(shown(name, A), "Elsewhere", "{name}");
    }
}

#[test]
fn ports_are_found_by_name() {
    expect![[r#"
        100 80 web.shop.svc.cluster.local
        + web.shop.svc.cluster.local 10.96.0.7"#]]
    .assert_eq(&shown("_http._tcp.web.shop.svc.cluster.local", SRV));
    expect![[r#"
        50 8080 10-1-0-3.db.shop.svc.cluster.local
        50 8080 db-0.db.shop.svc.cluster.local
        + 10-1-0-3.db.shop.svc.cluster.local 10.1.0.3
        + db-0.db.shop.svc.cluster.local 10.1.0.2"#]]
    .assert_eq(&shown("_http._tcp.db.shop.svc.cluster.local", SRV));
    assert_eq!(
        shown("_http._udp.web.shop.svc.cluster.local", SRV),
        "NoSuchName"
    );
}

#[test]
fn addresses_have_names() {
    assert_eq!(
        shown("7.0.96.10.in-addr.arpa", PTR),
        "web.shop.svc.cluster.local"
    );
    assert_eq!(
        shown("2.0.1.10.in-addr.arpa", PTR),
        "db-0.db.shop.svc.cluster.local"
    );
    assert_eq!(shown("1.2.0.192.in-addr.arpa", PTR), "Elsewhere");
    assert_eq!(shown("cluster.local", SOA), "ns.dns.cluster.local");
    assert_eq!(shown("dns-version.cluster.local", TXT), SCHEMA_VERSION);

    let address = format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23));
    assert_eq!(reversed(&address), Some("2001:db8::1".parse().unwrap()));
}

#[test]
fn an_answer_is_not_the_product_of_ports_and_endpoints() {
    let (mut objects, mut changed) = (Objects::default(), BTreeSet::new());
    let ports =
        Value::from_iter((1..=200).map(|port| json!({"name": format!("p{port}"), "port": port})));
    let metadata =
        json!({"namespace": "shop", "name": "db", "labels": {"kubernetes.io/service-name": "db"}});
    let service = json!({"metadata": metadata, "spec": {"clusterIP": "None", "ports": ports}});
    let endpoints =
        Value::from_iter((1..=200).map(|n| json!({"addresses": [format!("10.1.0.{n}")]})));
    let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": endpoints});
    objects.apply_service(
        Event::Apply(serde_json::from_value(service).unwrap()),
        &mut changed,
    );
    objects.apply_slice(
        Event::Apply(serde_json::from_value(slice).unwrap()),
        &mut changed,
    );
    let outcome =
        Zone::new("cluster.local").find(&objects, &Name::new("db.shop.svc.cluster.local"), SRV);

    assert!(matches!(outcome, Outcome::Found { answers, .. } if answers.len() == DNS_TARGETS_MAX));
}
