//! The pod `p` on the node `n` uses the device `d/n/gpu` through the claim `c`.

use kontiki_informers::action::Action;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::devices::FINALIZER;
use serde_json::{Value, json};

use super::*;
use crate::cluster::Cluster;
use crate::cluster::fixture::{NOW, at, now, stamp};
use crate::controller::Controller;
use crate::node::Evictions;
use crate::plan::{Attempt, Plan};
use crate::simulation::Simulation;
use crate::{ControllersConfig, limits};

fn merged(mut object: Value, patch: Value) -> Value {
    json_patch::merge(&mut object, &patch);
    object
}

fn pod(patch: Value) -> Value {
    let spec = json!({"containers": [], "nodeName": "n", "resourceClaims": [{"name": "gpu", "resourceClaimName": "c"}]});
    merged(
        json!({"kind": "Pod", "metadata": {"name": "p", "namespace": "a"}, "spec": spec}),
        patch,
    )
}

fn finished() -> Value {
    pod(json!({"status": {"phase": "Succeeded"}}))
}

fn claim(patch: Value) -> Value {
    let claim = json!({
        "kind": "ResourceClaim", "metadata": {"name": "c", "namespace": "a", "finalizers": [FINALIZER]}, "spec": {},
        "status": {
            "allocation": {"devices": {"results": [{"request": "r", "driver": "d", "pool": "n", "device": "gpu"}]}},
            "reservedFor": [{"resource": "pods", "name": "p", "uid": "uid-p"}],
        },
    });
    merged(claim, patch)
}

fn taint(effect: &str) -> Value {
    json!({"key": "hot", "effect": effect, "timeAdded": stamp(-10)})
}

fn slice(generation: i64, effect: &str) -> Value {
    let pool = json!({"name": "n", "generation": generation, "resourceSliceCount": 1});
    let devices = json!([{"name": "spare", "taints": [taint("NoExecute")]}, {"name": "gpu", "taints": [taint(effect)]}]);
    let spec = json!({"driver": "d", "nodeName": "n", "pool": pool, "devices": devices});
    json!({"kind": "ResourceSlice", "metadata": {"name": format!("s{generation}")}, "spec": spec})
}

fn rule(device: &str, effect: &str) -> Value {
    let spec = json!({"deviceSelector": {"device": device}, "taint": taint(effect)});
    json!({"kind": "DeviceTaintRule", "metadata": {"name": "r", "generation": 1}, "spec": spec})
}

fn in_use(more: impl IntoIterator<Item = Value>) -> Simulation {
    Simulation::new([pod(json!({})), claim(json!({}))].into_iter().chain(more))
}

fn plan(controller: &dyn Controller, cluster: &Cluster, name: &str) -> Plan {
    controller.reconcile(cluster, &Key::new("a", name), &Attempt::default(), now())
}

/// What becomes of the claim; null if it is deleted.
fn settled(objects: impl IntoIterator<Item = Value>) -> Value {
    let key = Key::new("a", "c");
    let mut simulation = Simulation::new(objects);
    simulation.settle(&Reservations::default(), &key);
    simulation.get(&Resource::RESOURCE_CLAIM, &key).into()
}

#[test]
fn a_pod_gets_one_claim_once_its_template_exists() {
    let entries = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
    let mut simulation = Simulation::new([pod(json!({"spec": {"resourceClaims": entries}}))]);
    let waiting = plan(&ClaimGeneration, &simulation.cluster, "p");
    assert!(
        matches!(waiting.actions().next(), Some(Action::Event(it)) if it.message.ends_with("\"t\" not found"))
    );

    let spec = json!({"metadata": {"labels": {"a": "b"}}, "spec": {}});
    let template = json!({"kind": "ResourceClaimTemplate", "metadata": {"name": "t", "namespace": "a"}, "spec": spec});
    simulation.cluster.put(template, now());
    let key = Key::new("a", "p");
    let of_other_leader = simulation.clone().settle(&ClaimGeneration, &key);
    let writes = simulation.settle(&ClaimGeneration, &key);

    let claim = simulation.cluster.resource_claims.iter().next().unwrap();
    assert_eq!(writes, [format!("create ResourceClaim {}", claim.name())]);
    assert_eq!(writes, of_other_leader);
    assert_eq!(claim.label("a"), Some("b"));
    assert!(claim.has_finalizer(FINALIZER));
    assert_eq!(
        simulation.get(&Resource::POD, &key).unwrap()["status"]["resourceClaimStatuses"],
        json!([{"name": "gpu", "resourceClaimName": claim.name()}])
    );
}

#[test]
fn the_finalizer_does_not_hold_a_claim_that_was_never_allocated() {
    let mut pending = claim(json!({}));
    pending["status"] = json!({});
    assert_eq!(
        settled([pending.clone()])["metadata"]["finalizers"],
        json!([FINALIZER])
    );

    pending["metadata"]["deletionTimestamp"] = json!(stamp(0));
    assert!(settled([pending])["metadata"]["finalizers"][0].is_null());
}

#[test]
fn a_shared_claim_is_deallocated_after_its_last_pod() {
    let claim = settled([finished(), claim(json!({}))]);
    assert_eq!(claim["status"], json!({}));
    assert_eq!(claim["metadata"]["finalizers"], json!([]));
}

#[test]
fn a_generated_claim_is_deleted_when_its_pod_has_finished() {
    let owner =
        json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "uid-p", "controller": true});
    let generated = claim(json!({"metadata": {"ownerReferences": [owner]}}));
    assert_eq!(settled([finished(), generated]), Value::Null);
}

#[test]
fn a_pod_that_is_still_stopping_keeps_its_deleted_claim() {
    let deleted = json!({"metadata": {"deletionTimestamp": NOW}});
    let cluster = Cluster::default().with([pod(deleted.clone()), claim(deleted)]);
    assert_eq!(
        plan(&Reservations::default(), &cluster, "c"),
        Plan::nothing()
    );
}

#[test]
fn only_the_api_can_tell_that_a_pod_is_gone() {
    let predecessor = merged(finished(), json!({"metadata": {"uid": "earlier"}}));
    for cached in [None, Some(predecessor)] {
        let cluster = Cluster::default().with(cached.into_iter().chain([claim(json!({}))]));
        let plan = plan(&Reservations::default(), &cluster, "c");

        assert_eq!(plan.batches.len(), 2);
        assert!(
            matches!(&plan.batches[0][0].action, Action::RequireAbsent { uid, .. } if uid == "uid-p")
        );
    }
}

#[test]
fn foreign_allocations_and_consumers_stay() {
    let job = json!({"apiGroup": "batch", "resource": "jobs", "name": "j", "uid": "j"});
    for patch in [
        json!({"metadata": {"finalizers": null}}),
        json!({"status": {"reservedFor": [job]}}),
    ] {
        assert!(settled([finished(), claim(patch)])["status"]["allocation"].is_object());
    }
}

#[test]
fn a_claim_that_the_scheduler_is_allocating_keeps_its_finalizer_until_it_is_deleted() {
    let allocating = claim(json!({"status": null}));
    let deleted = merged(
        allocating.clone(),
        json!({"metadata": {"deletionTimestamp": NOW}}),
    );
    assert_eq!(
        settled([allocating])["metadata"]["finalizers"],
        json!([FINALIZER])
    );
    assert_eq!(settled([deleted])["metadata"]["finalizers"], json!([]));
}

#[test]
fn pods_that_bypass_the_scheduler_get_reservations_while_there_is_room() {
    let pods = (0..300).map(|n| pod(json!({"metadata": {"name": format!("p{n}")}})));
    let claim = settled(pods.chain([claim(json!({}))]));
    assert_eq!(
        claim["status"]["reservedFor"].as_array().unwrap().len(),
        256
    );
}

#[test]
fn only_a_current_no_execute_taint_on_its_own_device_evicts_a_pod() {
    for (objects, is_evicted) in [
        (vec![slice(1, "NoExecute")], true),
        (vec![slice(1, "NoSchedule")], false),
        (vec![slice(1, "NoExecute"), slice(2, "None")], false),
        (vec![rule("gpu", "NoExecute")], true),
        (vec![rule("gpu", "None")], false),
        (vec![rule("spare", "NoExecute")], false),
    ] {
        let writes = in_use(objects.clone()).settle(&DeviceEvictions, &Key::new("a", "p"));
        assert_eq!(writes == ["delete Pod p"], is_evicted, "{objects:?}");
    }
}

#[test]
fn a_toleration_without_an_effect_keeps_the_pod() {
    for (effect, is_evicted) in [(None, false), (Some("NoSchedule"), true)] {
        let mut claim = claim(json!({}));
        claim["status"]["allocation"]["devices"]["results"][0]["tolerations"] =
            json!([{"operator": "Exists", "effect": effect}]);

        let cluster = Cluster::default().with([pod(json!({})), claim, slice(1, "NoExecute")]);
        let plan = plan(&DeviceEvictions, &cluster, "p");
        assert_eq!(!plan.batches.is_empty(), is_evicted, "{effect:?}");
    }
}

#[test]
fn the_shortest_toleration_counts_unless_one_has_no_limit() {
    for (seconds, wake_at) in [
        ([Some(60), Some(30)], Some(at(20))),
        ([Some(5), None], None),
    ] {
        let tolerations = seconds.map(
            |it| json!({"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": it}),
        );
        let mut claim = claim(json!({}));
        claim["status"]["allocation"]["devices"]["results"][0]["tolerations"] = json!(tolerations);

        let cluster = Cluster::default().with([pod(json!({})), claim, slice(1, "NoExecute")]);
        let plan = plan(&DeviceEvictions, &cluster, "p");
        assert_eq!((plan.wake_at, plan.batches.len()), (wake_at, 0));
    }
}

fn report(simulation: &mut Simulation, rules: &TaintRules) -> String {
    let key = Key::cluster("r");
    simulation.now += limits::TAINT_RULE_INTERVAL;
    simulation.settle(rules, &key);

    let rule = simulation.get(&Resource::DEVICE_TAINT_RULE, &key).unwrap();
    let condition = &rule["status"]["conditions"][0];
    ["status", "reason", "message"]
        .map(|field| condition[field].as_str().unwrap())
        .join(" ")
}

#[test]
fn a_rule_reports_its_evictions() {
    let rules = TaintRules::default();
    let mut simulation = in_use([rule("gpu", "NoExecute")]);
    let pending = "True PodsPendingEviction 1 pod needs to be evicted in 1 namespace.";
    assert_eq!(report(&mut simulation, &rules), pending);

    let eviction = plan(&DeviceEvictions, &simulation.cluster, "p");
    simulation.apply(eviction.actions().next().unwrap());
    let cluster = &mut simulation.cluster;
    for change in cluster.record_removal(&Resource::POD, &Key::new("a", "p"), "uid-p", now()) {
        rules.affected(cluster, &change, &mut Vec::new());
    }

    let completed = "False Completed 1 pod evicted since starting the controller.";
    assert_eq!(report(&mut simulation, &rules), completed);
    assert_eq!(report(&mut simulation, &TaintRules::default()), completed);
}

#[test]
fn a_rule_without_effect_is_a_dry_run() {
    let mut simulation = in_use([rule("gpu", "None"), slice(1, "None"), slice(2, "None")]);
    let report = report(&mut simulation, &TaintRules::default());
    let expected =
        "False NoEffect 1 published device selected. 1 allocated device selected. 1 pod would be";
    assert!(report.starts_with(expected), "{report}");
}

#[test]
fn a_pod_on_an_unreachable_node_stays_while_other_nodes_could_get_its_device() {
    let unreachable =
        json!({"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "timeAdded": NOW});
    let status = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
    let node = json!({"kind": "Node", "metadata": {"name": "n"}, "spec": {"taints": [unreachable]}, "status": status});
    let deleted = pod(json!({"metadata": {"deletionTimestamp": NOW}}));

    for (place, stays) in [
        (json!({}), false),
        (json!({"nodeName": null, "allNodes": true}), true),
    ] {
        let slice = merged(slice(1, "None"), json!({"spec": place}));
        let cluster =
            Cluster::default().with([node.clone(), deleted.clone(), claim(json!({})), slice]);
        let plan = plan(
            &Evictions::new(&ControllersConfig::default()),
            &cluster,
            "p",
        );
        assert_eq!(plan == Plan::nothing(), stays);
    }
}
