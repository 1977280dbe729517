use kontiki_informers::action::Action;
use std::sync::Arc;

use kontiki_informers::cache::WatchEvent;
use kontiki_kinds::catalog::json_fields::{items, text};
use serde_json::Value;

use super::*;
use crate::cluster::fixture::now;

/// The Gateway `a/g` for `*.shop.org`, the Service `web` in the namespaces `a` and `b`, and these
/// objects, all named `g`.
fn cluster(objects: &[(&'static str, &str, Value)]) -> Cluster {
    let service = |namespace| {
        let metadata = json!({"name": "web", "namespace": namespace, "uid": namespace});
        json!({"kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 80}]}})
    };
    let mut cluster = Cluster::default().with(["a", "b"].map(service));
    let listener =
        json!({"name": "http", "port": 80, "protocol": "HTTP", "hostname": "*.shop.org"});
    let class = (CLASS, "", json!({"controllerName": CONTROLLER}));
    for (kind, namespace, spec) in [
        class,
        (
            GATEWAY,
            "a",
            json!({"gatewayClassName": "g", "listeners": [listener]}),
        ),
    ]
    .iter()
    .chain(objects)
    {
        let metadata =
            serde_json::from_value(json!({"name": "g", "namespace": namespace, "uid": kind}))
                .unwrap();
        let object = Arc::new(Custom {
            metadata,
            spec: spec.clone(),
            status: Value::Null,
        });
        let cache = cluster
            .customs
            .entry(Resource {
                kind: (*kind).into(),
                ..Resource::SERVICE
            })
            .or_default();
        for event in [
            WatchEvent::Init,
            WatchEvent::InitApply(object),
            WatchEvent::InitDone,
        ] {
            cache.feed(event);
        }
    }
    cluster
}

/// The reasons of the conditions of a route.
fn reasons(namespace: &str, mut spec: Value, grant: (&str, Value)) -> String {
    spec["parentRefs"] = json!([{"group": GROUP, "kind": GATEWAY, "name": "g", "namespace": "a"}]);
    let cluster = cluster(&[("HTTPRoute", namespace, spec), (GRANT, grant.0, grant.1)]);
    let plan = Gateways.reconcile(
        &cluster,
        &Key::new(namespace, "HTTPRoute/g"),
        &Attempt::default(),
        now(),
    );
    let Some(Action::Patch { patch, .. }) = plan.actions().next() else {
        panic!("{plan:?}")
    };
    Vec::from_iter(
        items(patch, "/status/parents/0/conditions")
            .iter()
            .map(|condition| text(condition, "/reason")),
    )
    .join(" ")
}

#[test]
fn a_route_says_why_it_is_not_served() {
    let regex = json!({"path": {"type": "RegularExpression", "value": ".*"}});
    let header = json!({"set": [{"name": "a", "value": "a".repeat(4096)}]});
    let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": header});
    let large = json!({"matches": vec![json!({}); 64], "filters": [filter]});
    for (namespace, spec, expected) in [
        ("a", json!({"rules": [large]}), "Accepted ResolvedRefs"),
        (
            "a",
            json!({"rules": [large], "hostnames": vec!["a.shop.org"; 16]}),
            "UnsupportedValue ResolvedRefs",
        ),
        (
            "a",
            json!({"hostnames": ["a.b.shop.org"]}),
            "Accepted ResolvedRefs",
        ),
        (
            "a",
            json!({"hostnames": ["shop.org"]}),
            "NoMatchingListenerHostname ResolvedRefs",
        ),
        ("b", json!({}), "NotAllowedByListeners ResolvedRefs"),
        (
            "a",
            json!({"rules": [{"matches": [regex]}]}),
            "UnsupportedValue ResolvedRefs",
        ),
        (
            "a",
            json!({"rules": [{"retry": {}}]}),
            "UnsupportedValue ResolvedRefs",
        ),
        (
            "a",
            json!({"rules": [{"filters": [{"type": "ExternalAuth", "externalAuth": {}}]}]}),
            "UnsupportedValue ResolvedRefs",
        ),
        (
            "a",
            json!({"rules": [{"backendRefs": [{"kind": "Service", "name": "web", "port": 1}]}]}),
            "Accepted BackendNotFound",
        ),
    ] {
        assert_eq!(
            reasons(namespace, spec.clone(), ("b", json!({}))),
            expected,
            "{spec}"
        );
    }
}

#[test]
fn a_backend_in_another_namespace_needs_a_grant_there() {
    let route = json!({"rules": [{"backendRefs": [{"kind": "Service", "name": "web", "namespace": "b", "port": 80}]}]});
    for (place, from, to, expected) in [
        ("b", "a", "web", "Accepted ResolvedRefs"),
        ("a", "a", "web", "Accepted RefNotPermitted"),
        ("b", "c", "web", "Accepted RefNotPermitted"),
        ("b", "a", "db", "Accepted RefNotPermitted"),
    ] {
        let from = json!({"group": GROUP, "kind": "HTTPRoute", "namespace": from});
        let grant = json!({"from": [from], "to": [{"group": "", "kind": "Service", "name": to}]});
        assert_eq!(
            reasons("a", route.clone(), (place, grant.clone())),
            expected,
            "{place}: {grant}"
        );
    }
}

#[test]
fn a_gateway_never_takes_over_a_service() {
    let writes_service = |cluster: &Cluster| {
        let plan = Gateways.reconcile(
            cluster,
            &Key::new("a", "Gateway/g"),
            &Attempt::default(),
            now(),
        );
        format!("{plan:?}").contains("allocateLoadBalancerNodePorts")
    };
    assert!(writes_service(&cluster(&[])));
    assert!(!writes_service(&cluster(&[]).with([
        json!({"kind": "Service", "metadata": {"name": "g-gateway", "namespace": "a"}})
    ])));
}
