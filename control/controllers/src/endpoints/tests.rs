use serde_json::json;

use super::*;
use crate::cluster::fixture::{NOW, now};

fn service(spec: Value) -> Value {
    json!({"kind": "Service", "metadata": {"name": "web", "namespace": "a"}, "spec": spec})
}

fn pod(name: &str, ip: &str, ready: bool) -> Value {
    let ready = if ready { "True" } else { "False" };
    json!({
        "kind": "Pod",
        "metadata": {"name": name, "namespace": "a", "labels": {"app": "web"}},
        "spec": {"nodeName": "n", "containers": [{"name": "c", "ports": [{"name": "http", "containerPort": 8080}]}]},
        "status": {"phase": "Running", "podIP": ip, "conditions": [{"type": "Ready", "status": ready}]},
    })
}

fn selecting() -> Value {
    json!({"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "http", "protocol": "TCP"}]})
}

fn planned(objects: impl IntoIterator<Item = Value>) -> Plan {
    let cluster = Cluster::default().with(objects);
    ServiceEndpoints.reconcile(&cluster, &Key::new("a", "web"), &Attempt::default(), now())
}

/// Ready addresses, other addresses and port of each subset.
fn created(objects: impl IntoIterator<Item = Value>) -> Vec<String> {
    let plan = planned(objects);
    let Some(Action::Create { object, .. }) = plan.actions().next() else {
        panic!("endpoints are created: {plan:?}")
    };
    let ips = |subset: &Value, field: &str| {
        let addresses = subset[field].as_array().into_iter().flatten();
        addresses
            .map(|a| a["ip"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>()
            .join(",")
    };
    let subsets = object["subsets"].as_array().unwrap();
    let lines = subsets.iter().map(|s| {
        format!(
            "{} | {} | {}",
            ips(s, "addresses"),
            ips(s, "notReadyAddresses"),
            s["ports"][0]["port"]
        )
    });
    lines.collect()
}

#[test]
fn ready_and_unready_pods_are_listed_separately() {
    let mut terminating = pod("terminating", "10.0.0.9", true);
    terminating["metadata"]["deletionTimestamp"] = NOW.into();
    let objects = [
        service(selecting()),
        pod("p", "10.0.0.2", true),
        pod("q", "10.0.0.1", true),
        pod("r", "10.0.0.3", false),
        terminating,
    ];
    assert_eq!(created(objects), ["10.0.0.1,10.0.0.2 | 10.0.0.3 | 8080"]);
}

#[test]
fn a_service_without_a_selector_is_ignored() {
    assert_eq!(
        planned([service(json!({"ports": [{"port": 443}]}))]),
        Plan::nothing()
    );
}

#[test]
fn unchanged_endpoints_are_not_written() {
    let objects = [service(selecting()), pod("p", "10.0.0.2", true)];
    let plan = planned(objects.clone());
    let Some(Action::Create { object, .. }) = plan.actions().next() else {
        panic!("endpoints are created")
    };
    assert_eq!(
        planned(objects.clone().into_iter().chain([object.clone()])),
        Plan::nothing()
    );

    let moved = [
        service(selecting()),
        pod("p", "10.0.0.7", true),
        object.clone(),
    ];
    assert!(matches!(
        planned(moved).actions().next(),
        Some(Action::Patch { .. })
    ));
}

#[test]
fn only_endpoints_of_a_deleted_service_are_deleted() {
    let plan = planned([service(selecting()), pod("p", "10.0.0.2", true)]);
    let Some(Action::Create { object, .. }) = plan.actions().next() else {
        panic!("endpoints are created")
    };
    let left: Vec<Action> = planned([object.clone()]).actions().cloned().collect();
    assert!(matches!(
        left.as_slice(),
        [Action::RequireAbsent { .. }, Action::Delete { .. }]
    ));

    let subsets =
        json!([{"addresses": [{"ip": "10.1.1.1", "targetRef": {"kind": "Pod", "name": "p"}}]}]);
    let by_hand = json!({"kind": "Endpoints", "metadata": {"name": "web", "namespace": "a"}, "subsets": subsets});
    assert_eq!(planned([by_hand]), Plan::nothing());
}

#[test]
fn endpoints_without_addresses_go_with_their_service() {
    let plan = planned([service(selecting())]);
    let Some(Action::Create { object, .. }) = plan.actions().next() else {
        panic!("endpoints are created")
    };
    assert!(matches!(
        planned([object.clone()]).actions().last(),
        Some(Action::Delete { .. })
    ));
}

#[test]
fn endpoints_follow_the_labels_of_their_service() {
    let old = json!({"kind": "Endpoints", "metadata": {"name": "web", "namespace": "a", "labels": {"old": "1"}}});
    let mut headless = service(selecting());
    headless["spec"]["clusterIP"] = "None".into();
    headless["metadata"]["labels"] = json!({"new": "2"});
    let plan = planned([headless, old]);
    let Some(Action::Patch { patch, .. }) = plan.actions().next() else {
        panic!("labels are patched: {plan:?}")
    };
    assert_eq!(
        patch["metadata"]["labels"],
        json!({"old": null, "new": "2", HEADLESS: "", MANAGED_BY: NAME})
    );
}

#[test]
fn endpoints_follow_their_pods_while_a_finalizer_holds_the_service() {
    let mut held = service(selecting());
    held["metadata"]["deletionTimestamp"] = NOW.into();
    assert_eq!(planned([held.clone()]), Plan::nothing());

    let old = json!({"kind": "Endpoints", "metadata": {"name": "web", "namespace": "a"}});
    assert!(matches!(
        planned([held, old, pod("p", "10.0.0.2", true)])
            .actions()
            .next(),
        Some(Action::Patch { .. })
    ));
}

#[test]
fn a_terminating_pod_is_listed_if_all_are_published() {
    let mut spec = selecting();
    spec["publishNotReadyAddresses"] = true.into();
    let mut terminating = pod("p", "10.0.0.9", false);
    terminating["metadata"]["deletionTimestamp"] = NOW.into();

    assert_eq!(
        created([service(spec), terminating]),
        ["10.0.0.9 |  | 8080"]
    );
}

#[test]
fn ports_have_the_app_protocol_of_the_service() {
    let mut spec = selecting();
    spec["ports"][0]["appProtocol"] = "https".into();

    let plan = planned([service(spec), pod("p", "10.0.0.2", true)]);
    let Some(Action::Create { object, .. }) = plan.actions().next() else {
        panic!("endpoints are created")
    };
    assert_eq!(object["subsets"][0]["ports"][0]["appProtocol"], "https");
}

#[test]
fn a_pod_without_the_named_port_is_not_listed() {
    let mut portless = pod("q", "10.0.0.2", true);
    portless["spec"]["containers"][0]["ports"] = Value::Null;

    let objects = [service(selecting()), pod("p", "10.0.0.1", true), portless];
    assert_eq!(created(objects), ["10.0.0.1 |  | 8080"]);
}

#[test]
fn unready_pods_are_left_out_first() {
    let unready = (0..limits::ENDPOINTS_MAX).map(|n| pod(&format!("p{n}"), "10.0.0.2", false));
    let subsets = created(unready.chain([service(selecting()), pod("z", "10.0.0.1", true)]));
    assert!(subsets[0].starts_with("10.0.0.1 |"));
}
