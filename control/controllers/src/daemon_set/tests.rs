use kontiki_informers::action::Action;
use serde_json::{Value, json};

use super::*;
use crate::simulation::Simulation;

fn set(spec: &Value) -> Value {
    let mut set = json!({
        "kind": "DaemonSet",
        "metadata": {"name": "agent", "namespace": "a", "generation": 1},
        "spec": {
            "selector": {"matchLabels": {"app": "agent"}},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1, "maxSurge": 0}},
            "template": {"metadata": {"labels": {"app": "agent"}}, "spec": {"containers": [{"name": "c", "image": "one"}]}},
        },
    });
    set["spec"]
        .as_object_mut()
        .unwrap()
        .extend(spec.as_object().unwrap().clone());
    set
}

fn node(name: &str, taints: &Value) -> Value {
    json!({"kind": "Node", "metadata": {"name": name, "labels": {"name": name}}, "spec": {"taints": taints}})
}

fn key() -> Key {
    Key::new("a", "agent")
}

/// `create NODE` and `delete NODE`, in order.
fn settle(simulation: &mut Simulation) -> Vec<String> {
    let mut lines = Vec::new();
    for _ in 0..50 {
        let plan = DaemonSets.reconcile(
            &simulation.cluster,
            &key(),
            &Attempt::default(),
            simulation.now,
        );
        if plan.actions().next().is_none() {
            return lines;
        }
        for action in plan.actions() {
            let pod = match action {
                Action::Create {
                    resource, object, ..
                } if resource.kind == "Pod" => {
                    Some(("create", serde_json::from_value(object.clone()).unwrap()))
                }
                Action::Delete { target, .. } if target.resource.kind == "Pod" => Some((
                    "delete",
                    simulation
                        .cluster
                        .pods
                        .get(&target.key)
                        .unwrap()
                        .as_ref()
                        .clone(),
                )),
                _ => None,
            };
            lines
                .extend(pod.map(|(verb, pod)| format!("{verb} {}", nodes::node_of(&pod).unwrap())));
            simulation.apply(action);
        }
    }
    panic!("does not settle: {lines:#?}");
}

fn roll_out(strategy: &Value) -> Vec<String> {
    let nodes = ["n1", "n2", "n3"].map(|name| node(name, &json!([])));
    let mut simulation = Simulation::new(
        nodes
            .into_iter()
            .chain([set(&json!({"updateStrategy": strategy}))]),
    );
    assert_eq!(
        settle(&mut simulation),
        ["create n1", "create n2", "create n3"]
    );
    let template =
        json!({"spec": {"template": {"spec": {"containers": [{"name": "c", "image": "two"}]}}}});
    simulation.edit(&KIND, &key(), &template);
    settle(&mut simulation)
}

#[test]
fn pods_run_on_nodes_that_they_tolerate() {
    let taint = |key: &str, effect: &str| json!([{"key": key, "effect": effect}]);
    let nodes = [
        node(
            "cordoned",
            &taint("node.kubernetes.io/unschedulable", "NoSchedule"),
        ),
        node("dedicated", &taint("team", "NoSchedule")),
        node("evicting", &taint("team", "NoExecute")),
        node("plain", &json!([])),
        node(
            "unreachable",
            &taint("node.kubernetes.io/unreachable", "NoExecute"),
        ),
    ];
    let mut simulation = Simulation::new(nodes.into_iter().chain([set(&json!({}))]));
    assert_eq!(
        settle(&mut simulation),
        ["create cordoned", "create plain", "create unreachable"]
    );

    // A new taint only removes running pods if it says so.
    for (name, effect) in [("cordoned", "NoSchedule"), ("plain", "NoExecute")] {
        simulation.edit(
            &Resource::NODE,
            &Key::cluster(name),
            &json!({"spec": {"taints": taint("team", effect)}}),
        );
    }
    assert_eq!(settle(&mut simulation), ["delete plain"]);

    let status = simulation.get(&KIND, &key()).unwrap()["status"].clone();
    assert_eq!(
        (
            &status["desiredNumberScheduled"],
            &status["numberMisscheduled"]
        ),
        (&json!(1), &json!(1))
    );
}

#[test]
fn a_rolling_update_replaces_one_pod_after_the_other() {
    let strategy =
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1, "maxSurge": 0}});
    let expected = [
        "delete n1",
        "create n1",
        "delete n2",
        "create n2",
        "delete n3",
        "create n3",
    ];
    assert_eq!(roll_out(&strategy), expected);
}

#[test]
fn with_surge_the_new_pod_starts_first() {
    let strategy =
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "50%"}});
    let expected = [
        "create n1",
        "create n2",
        "delete n1",
        "delete n2",
        "create n3",
        "delete n3",
    ];
    assert_eq!(roll_out(&strategy), expected);
}

#[test]
fn on_delete_leaves_old_pods_alone() {
    assert!(roll_out(&json!({"type": "OnDelete"})).is_empty());
}

#[test]
fn failed_pods_are_replaced_after_a_while() {
    let mut simulation = Simulation::new([node("n1", &json!([])), set(&json!({}))]);
    settle(&mut simulation);
    let pod = simulation.cluster.pods.iter().next().unwrap().key();
    simulation.edit(
        &Resource::POD,
        &pod,
        &json!({"status": {"phase": "Failed"}}),
    );
    assert!(settle(&mut simulation).is_empty());
    simulation.now += limits::FAILED_DAEMON_POD_KEPT;
    assert_eq!(settle(&mut simulation), ["delete n1", "create n1"]);
}

#[test]
fn omitting_the_empty_values_of_the_template_replaces_no_pod() {
    let template =
        |container: Value| json!({"spec": {"template": {"spec": {"containers": [container]}}}});
    let mut simulation = Simulation::new([node("n1", &json!([])), set(&json!({}))]);
    simulation.edit(
        &KIND,
        &key(),
        &template(json!({"name": "c", "image": "one", "env": [], "tty": false})),
    );
    assert_eq!(settle(&mut simulation), ["create n1"]);

    simulation.edit(
        &KIND,
        &key(),
        &template(json!({"name": "c", "image": "one"})),
    );
    assert_eq!(settle(&mut simulation), [""; 0]);
}

#[test]
fn an_orphaned_revision_is_adopted() {
    let key = Key::new("a", "agent");
    let mut simulation = Simulation::new([set(&json!({}))]);
    simulation.settle(&DaemonSets, &key);

    let revision = simulation.cluster.revisions.iter().next().unwrap().key();
    let orphaned = json!({"metadata": {"ownerReferences": null}});
    simulation.edit(&Resource::CONTROLLER_REVISION, &revision, &orphaned);

    assert_eq!(
        simulation.settle(&DaemonSets, &key),
        [format!("patch ControllerRevision {}", revision.name)]
    );
}

#[test]
fn a_rollout_with_surge_leaves_the_nodes_that_it_no_longer_tolerates() {
    let tolerating = |key: &str| {
        let tolerations = json!([{"key": key, "operator": "Exists"}]);
        json!({"spec": {"template": {"spec": {"tolerations": tolerations}}}})
    };
    let tainted = |name| node(name, &json!([{"key": name, "effect": "NoSchedule"}]));
    let surging = set(&json!({"updateStrategy": {"rollingUpdate": {"maxSurge": 1}}}));
    let mut simulation = Simulation::new([tainted("n1"), tainted("n2"), surging]);
    simulation.edit(&KIND, &key(), &tolerating("n1"));
    settle(&mut simulation);

    simulation.start = |_| {};
    simulation.edit(&KIND, &key(), &tolerating("n2"));
    assert_eq!(settle(&mut simulation), ["create n2"]);

    let starting = simulation
        .cluster
        .pods
        .iter()
        .find(|p| !pods::is_ready(p))
        .unwrap()
        .key();
    let mut status = json!({});
    crate::simulation::ready(&mut status);
    simulation.edit(&Resource::POD, &starting, &status);
    assert_eq!(settle(&mut simulation), ["delete n1"]);
}

#[test]
fn an_old_revision_in_use_stays_and_counts_towards_the_history_limit() {
    let spec = json!({"updateStrategy": {"type": "OnDelete"}, "revisionHistoryLimit": 1});
    let mut simulation = Simulation::new([node("n1", &json!([])), set(&spec)]);
    settle(&mut simulation);

    for image in ["two", "three"] {
        let template = json!({"spec": {"containers": [{"name": "c", "image": image}]}});
        simulation.edit(&KIND, &key(), &json!({"spec": {"template": template}}));
        settle(&mut simulation);
    }

    let revisions = simulation.cluster.revisions.iter();
    let mut numbers: Vec<_> = revisions.filter_map(|it| it.revision).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 3]);
}

#[test]
fn a_pod_that_avoids_a_node_is_not_meant_for_it() {
    for (operator, node) in [("In", Some("a")), ("NotIn", None)] {
        let field = json!({"key": "metadata.name", "operator": operator, "values": ["a"]});
        let required = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
        let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": required});
        let pod = json!({"spec": {"containers": [], "affinity": {"nodeAffinity": affinity}}});
        assert_eq!(nodes::node_of(&serde_json::from_value(pod).unwrap()), node);
    }
}
