use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kontiki_informers::object::Object;
use serde_json::{Value, json};

use super::*;

fn node(name: &str, change: Value) -> Arc<Node> {
    let mut node = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "spec": {},
        "status": {"allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"}},
    });
    merge(&mut node, change);
    Arc::new(serde_json::from_value(node).unwrap())
}

fn pod(name: &str, change: Value) -> Arc<Pod> {
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "default", "uid": format!("uid-{name}")},
        "spec": {"containers": [{"name": "c"}]},
    });
    merge(&mut pod, change);
    Arc::new(serde_json::from_value(pod).unwrap())
}

fn merge(into: &mut Value, change: Value) {
    match (into, change) {
        (Value::Object(into), Value::Object(change)) => {
            for (key, value) in change {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, change) => *into = change,
    }
}

fn cpu(amount: &str) -> Value {
    json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": amount}}}]}})
}

fn view(nodes: impl IntoIterator<Item = Arc<Node>>) -> ClusterView {
    let mut view = ClusterView::default();
    nodes.into_iter().for_each(|n| view.set_node(n));
    view
}

fn decided(view: &ClusterView, pod: &Pod) -> String {
    match schedule(view, pod, &mut |_| 0) {
        Decision::Bind { node } => node,
        Decision::Unschedulable { message } => message,
    }
}

#[test]
fn no_nodes_have_a_message_of_their_own() {
    assert_eq!(
        decided(&view([]), &pod("p", json!({}))),
        "no nodes available to schedule pods"
    );
}

#[test]
fn each_filter_reports_its_reason() {
    let taint =
        |effect: &str| json!({"spec": {"taints": [{"key": "k", "value": "v", "effect": effect}]}});
    let port = json!({"spec": {"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]}});
    let table = [
        (
            json!({"spec": {"unschedulable": true}}),
            json!({}),
            "node(s) were unschedulable",
        ),
        (
            json!({}),
            json!({"spec": {"nodeName": "other"}}),
            "node(s) didn't match the requested node name",
        ),
        (
            taint("NoSchedule"),
            json!({}),
            "node(s) had untolerated taint(s)",
        ),
        (
            taint("NoExecute"),
            json!({}),
            "node(s) had untolerated taint(s)",
        ),
        (
            json!({}),
            json!({"spec": {"nodeSelector": {"a": "b"}}}),
            "node(s) didn't match Pod's node affinity/selector",
        ),
        (
            json!({}),
            port.clone(),
            "node(s) didn't have free ports for the requested pod ports",
        ),
        (
            json!({"status": {"allocatable": {"pods": "1"}}}),
            json!({}),
            "Too many pods",
        ),
        (json!({}), cpu("5"), "Insufficient cpu"),
    ];
    for (node_change, pod_change, reason) in table {
        let mut view = view([node("n", node_change)]);
        view.place(&pod("sitting", port.clone()), "n");
        assert_eq!(
            decided(&view, &pod("p", pod_change)),
            format!("0/1 nodes are available: 1 {reason}.")
        );
    }
}

#[test]
fn only_readers_share_an_iscsi_target_on_a_node() {
    let cached = |name: &str, iqn: &str, read_only: bool| {
        let iscsi = json!({"targetPortal": "p", "iqn": iqn, "lun": 0, "readOnly": read_only});
        let spec = json!({"spec": {"volumes": [{"name": "v", "iscsi": iscsi}]}});
        kontiki_informers::compact::compact(Pod::clone(&pod(name, spec)))
    };
    let refused = "0/1 nodes are available: 1 node(s) had no available disk.";

    for (holder_reads, iqn, reads, expected) in [
        (false, "a", false, refused),
        (false, "a", true, refused),
        (true, "a", false, refused),
        (true, "a", true, "n"),
        (false, "b", false, "n"),
    ] {
        let mut view = view([node("n", json!({}))]);
        let holder = cached("holder", "a", holder_reads);
        let waiting = cached("waiting", iqn, reads);
        view.place(&holder, "n");
        assert_eq!(decided(&view, &waiting), expected);

        assert!(view.update(&holder, true), "waiting pods are retried");
        assert_eq!(decided(&view, &waiting), "n");
    }
}

#[test]
fn reasons_are_counted_and_sorted() {
    let nodes = [
        node("a", json!({"status": {"allocatable": {"cpu": "1"}}})),
        node(
            "b",
            json!({"status": {"allocatable": {"cpu": "1", "pods": "0"}}}),
        ),
        node(
            "c",
            json!({"spec": {"taints": [{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]}}),
        ),
    ];
    let expected = "0/3 nodes are available: 1 Too many pods, 1 node(s) had untolerated taint(s), \
        2 Insufficient cpu.";
    assert_eq!(decided(&view(nodes), &pod("p", cpu("2"))), expected);
}

#[test]
fn a_tolerated_taint_does_not_matter() {
    let tainted = || {
        node(
            "n",
            json!({"spec": {"taints": [{"key": "k", "value": "v", "effect": "NoSchedule"}]}}),
        )
    };
    let table = [
        (json!({"key": "k", "operator": "Exists"}), true),
        (json!({"operator": "Exists"}), true),
        (
            json!({"key": "k", "value": "v", "effect": "NoSchedule"}),
            true,
        ),
        (json!({"key": "k", "value": "x"}), false),
        (
            json!({"key": "k", "value": "v", "effect": "NoExecute"}),
            false,
        ),
    ];
    for (toleration, fits) in table {
        let pod = pod("p", json!({"spec": {"tolerations": [toleration.clone()]}}));
        assert_eq!(
            decided(&view([tainted()]), &pod) == "n",
            fits,
            "{toleration}"
        );
    }
}

#[test]
fn assumed_pods_use_resources_until_removed() {
    let mut view = view([node("n", json!({}))]);
    let first = pod("first", cpu("3"));
    view.place(&first, "n");
    view.place(&first, "n");
    assert_eq!(
        decided(&view, &pod("p", cpu("2"))),
        "0/1 nodes are available: 1 Insufficient cpu."
    );
    assert_eq!(decided(&view, &pod("p", cpu("1"))), "n");
    assert!(view.displace(&first.key()) && !view.displace(&first.key()));
    assert_eq!(decided(&view, &pod("p", cpu("4"))), "n");
}

#[test]
fn pods_are_placed_on_the_least_allocated_node() {
    let mut view = view([node("a", json!({})), node("b", json!({}))]);
    view.place(&pod("big", cpu("2")), "a");
    assert_eq!(decided(&view, &pod("p", cpu("1"))), "b");
}

#[test]
fn pods_without_requests_are_spread() {
    let mut view = view([node("a", json!({})), node("b", json!({}))]);
    let mut placed = Vec::new();
    for name in ["1", "2", "3", "4"] {
        let pod = pod(name, json!({}));
        let chosen = decided(&view, &pod);
        view.place(&pod, &chosen);
        placed.push(chosen);
    }
    assert_eq!(placed, ["a", "b", "a", "b"]);
}

#[test]
fn preferences_and_soft_taints_outweigh_allocation() {
    let soft = json!({"spec": {"taints": [{"key": "k", "effect": "PreferNoSchedule"}]}});
    let mut both = view([node("a", soft), node("b", json!({}))]);
    both.place(&pod("big", cpu("2")), "b");
    assert_eq!(decided(&both, &pod("p", json!({}))), "b");

    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["b"]}]});
    let preferred = json!([{"weight": 1, "preference": term}]);
    let affinity =
        json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}});
    let mut plain = view([node("a", json!({})), node("b", json!({}))]);
    plain.place(&pod("big", cpu("2")), "b");
    assert_eq!(
        decided(&plain, &pod("p", json!({"spec": {"affinity": affinity}}))),
        "b"
    );
}

#[test]
fn the_caller_breaks_ties() {
    let view = view([
        node("a", json!({})),
        node("b", json!({})),
        node("c", json!({})),
    ]);
    let chosen = |number: usize| schedule(&view, &pod("p", json!({})), &mut |_| number);
    assert_eq!(chosen(1), Decision::Bind { node: "b".into() });
    assert_eq!(chosen(2), Decision::Bind { node: "c".into() });
}

#[test]
fn finished_and_deleted_pods_free_resources() {
    let mut view = view([node("n", json!({}))]);
    let sitting = |phase: &str| {
        pod(
            "s",
            json!({"spec": {"nodeName": "n", "containers": cpu("4")["spec"]["containers"]}, "status": {"phase": phase}}),
        )
    };
    assert!(!view.update(&sitting("Running"), false));
    assert_ne!(decided(&view, &pod("p", cpu("1"))), "n");
    assert!(view.update(&sitting("Succeeded"), false));
    assert_eq!(decided(&view, &pod("p", cpu("1"))), "n");
}

#[test]
fn a_deleted_node_is_skipped_but_its_pods_still_count_when_it_returns() {
    let mut view = view([node("n", json!({}))]);
    view.place(&pod("s", cpu("4")), "n");
    view.remove_node("n");
    assert_eq!(
        decided(&view, &pod("p", json!({}))),
        "no nodes available to schedule pods"
    );
    view.set_node(node("n", json!({})));
    assert_ne!(decided(&view, &pod("p", cpu("1"))), "n");
}

#[test]
fn every_node_gets_its_turn_and_neighbours_do_not_follow_each_other() {
    for nodes in [0, 1, 100, 101, 125, 1000, 5000] {
        let mut seen: Vec<usize> = search_order(nodes, &mut |_| 7).collect();
        let is_mixed = seen
            .windows(2)
            .all(|pair| pair[0].abs_diff(pair[1]) > nodes / 4);
        assert_eq!(
            is_mixed,
            !(2..=limits::NODES_COMPARED_MIN).contains(&nodes),
            "{nodes} nodes"
        );
        seen.sort_unstable();
        assert!(seen.into_iter().eq(0..nodes), "{nodes} nodes");
    }
}

#[test]
fn a_part_of_a_large_cluster_is_compared() {
    let table = [
        (50, 100),
        (100, 100),
        (400, 188),
        (1000, 420),
        (5000, 500),
        (10_000, 500),
    ];
    for (nodes, expected) in table {
        assert_eq!(
            feasible_nodes_to_find(nodes, &Profile::default()),
            expected,
            "{nodes} nodes"
        );
    }
}

/// Only the first pod makes the scheduler read the nodes' labels.
#[test]
fn node_selectors_follow_labels_that_change() {
    super::script::check(
        "node a disk=hdd
         node b disk=ssd
         node c
         pod first select=disk:ssd
         pod second select=disk:ssd
         node a disk=ssd
         node b
         pod third select=disk:ssd
         pod fourth select=disk:hdd",
        expect_test::expect![[r"
            first: b
            second: b
            third: a
            fourth: 0/3 nodes are available: 3 node(s) didn't match Pod's node affinity/selector.
        "]],
    );
}

#[test]
fn a_node_stays_full_when_a_pod_with_a_huge_request_has_left() {
    let mut view = view([node("n", json!({}))]);
    view.place(&pod("full", cpu("4")), "n");

    let huge = pod("huge", cpu("9223372036854775807m"));
    view.place(&huge, "n");
    view.displace(&huge.key());

    assert_eq!(
        decided(&view, &pod("p", cpu("1"))),
        "0/1 nodes are available: 1 Insufficient cpu."
    );
}

#[test]
fn a_pod_without_requests_takes_the_emptier_node_however_uneven_its_use() {
    let requesting = |name, cpu, memory| {
        let resources = json!({"requests": {"cpu": cpu, "memory": memory}});
        pod(
            name,
            json!({"spec": {"containers": [{"name": "c", "resources": resources}]}}),
        )
    };
    let mut view = view([node("even", json!({})), node("uneven", json!({}))]);
    view.place(&requesting("x", "2", "4Gi"), "even");
    view.place(&requesting("y", "3", "0"), "uneven");

    assert_eq!(decided(&view, &pod("p", json!({}))), "uneven");
}

#[test]
fn an_extended_resource_is_scored_only_for_pods_that_request_it() {
    let gpu = json!({"status": {"allocatable": {"example.org/gpu": "1"}}});
    let mut view = view([node("a", json!({})), node("b", gpu)]);
    let strategy = "{type: LeastAllocated, resources: [{name: cpu}, {name: example.org/gpu}]}";
    let settings = format!(
        "pluginConfig: [{{name: NodeResourcesFit, args: {{scoringStrategy: {strategy}}}}}]"
    );
    view.profiles = script::profiles("gpus", &settings).unwrap();

    let mut spec = cpu("2");
    spec["spec"]["schedulerName"] = "gpus".into();
    assert_eq!(decided(&view, &pod("p", spec)), "a");
}
