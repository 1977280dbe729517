//! The cases in which a diagnosis has to hold back. `tests/web_view/faults.py` has the causes, on a
//! real cluster.

use kontiki_control::history::Change;
use serde_json::{Value, json};

use super::kind::Kind;
use super::*;

const NOW: &str = "2026-01-01T12:00:00Z";

fn snapshot(objects: &[Value], changes: Vec<Change>) -> Snapshot {
    let mut snapshot = Snapshot::default();
    (snapshot.now, snapshot.changes) = (NOW.parse().unwrap(), changes);
    snapshot.add(Kind::Pod, Vec::new());
    for object in objects {
        snapshot.add(Kind::of(object).unwrap(), vec![object.clone()]);
    }
    snapshot
}

fn sentences(objects: &[Value]) -> Vec<String> {
    Diagnosis::of(&snapshot(objects, Vec::new()))
        .findings()
        .map(|finding| finding.sentence.clone())
        .collect()
}

fn object(kind: &str, spec: Value, status: Value) -> Value {
    let metadata = json!({"namespace": "shop", "name": "web", "labels": {"app": "web"}, "creationTimestamp": "2026-01-01T11:59:50Z"});
    json!({"kind": kind, "metadata": metadata, "spec": spec, "status": status})
}

fn pod(container: Value) -> Value {
    let spec = json!({"nodeName": "n", "restartPolicy": "Always", "containers": [{"name": "web"}]});
    object(
        "Pod",
        spec,
        json!({"phase": "Pending", "containerStatuses": [container]}),
    )
}

fn update(version: i64, time: &str, before: Value) -> Change {
    let write = json!({"verb": "updated", "user": "ann", "apiVersion": "v1", "kind": "Pod", "admissionUs": 0, "before": before});
    let subject = json!({"resource": "pods", "namespace": "shop", "name": "web"});
    serde_json::from_value(
        json!({"version": version, "time": time, "subject": subject, "write": write}),
    )
    .unwrap()
}

#[test]
fn a_pod_that_is_starting_needs_attention_only_after_a_while() {
    let mut starting =
        pod(json!({"name": "web", "state": {"waiting": {"reason": "ContainerCreating"}}}));
    assert!(sentences(std::slice::from_ref(&starting)).is_empty());

    starting["metadata"]["creationTimestamp"] = "2026-01-01T11:57:00Z".into();
    assert_eq!(
        sentences(&[starting]),
        ["The pod has not been ready for 3 min."]
    );
}

#[test]
fn a_failed_sandbox_is_reported_until_there_is_one() {
    let mut starting =
        pod(json!({"name": "web", "state": {"waiting": {"reason": "ContainerCreating"}}}));
    starting["metadata"]["uid"] = "1".into();
    let event = json!({
        "kind": "Event", "type": "Warning", "involvedObject": {"uid": "1"},
        "reason": "FailedCreatePodSandBox", "message": "gvisor is not installed",
    });

    assert_eq!(
        sentences(&[starting.clone(), event.clone()]),
        ["The pod cannot start: gvisor is not installed."]
    );

    starting["status"]["conditions"] =
        json!([{"type": "PodReadyToStartContainers", "status": "True"}]);
    assert!(sentences(&[starting, event]).is_empty());
}

#[test]
fn one_restart_is_no_crash_loop() {
    let restarted = |count: i64| {
        let last = json!({"terminated": {"exitCode": 255, "finishedAt": "2026-01-01T11:55:00Z"}});
        let state = json!({"running": {"startedAt": "2026-01-01T11:59:55Z"}});
        pod(json!({"name": "web", "restartCount": count, "state": state, "lastState": last}))
    };

    assert!(sentences(&[restarted(1)]).is_empty());
    assert_eq!(
        sentences(&[restarted(2)]),
        ["The container web ends with exit code 255; its log may say why."]
    );
}

#[test]
fn a_reboot_is_no_crash_and_hides_no_failed_mount() {
    let rebooted = |state: Value| {
        let end = json!({
            "exitCode": 137, "reason": "ContainerStatusUnknown", "startedAt": "2026-01-01T11:00:00Z",
        });
        let last = json!({"terminated": end});
        let mut pod =
            pod(json!({"name": "web", "restartCount": 2, "state": state, "lastState": last}));
        pod["metadata"]["uid"] = "1".into();
        pod
    };
    let failed_at = |time: &str| {
        json!({
            "kind": "Event", "type": "Warning", "involvedObject": {"uid": "1"},
            "reason": "FailedMount", "message": "no disk", "lastTimestamp": time,
        })
    };
    let running = rebooted(json!({"running": {"startedAt": "2026-01-01T11:59:55Z"}}));
    let waiting = rebooted(json!({"waiting": {"reason": "ContainerCreating"}}));

    assert!(sentences(&[running, failed_at("2026-01-01T11:59:00Z")]).is_empty());
    assert!(sentences(&[waiting.clone(), failed_at("2026-01-01T10:59:00Z")]).is_empty());
    assert_eq!(
        sentences(&[waiting, failed_at("2026-01-01T11:59:00Z")]),
        ["The pod cannot start: no disk."]
    );
}

#[test]
fn nothing_is_missing_of_a_kind_that_the_user_may_not_list() {
    let ingress = object(
        "Ingress",
        json!({"defaultBackend": {"service": {"name": "shop"}}}),
        json!({}),
    );
    let other = object("Service", json!({}), json!({}));

    assert!(sentences(std::slice::from_ref(&ingress)).is_empty());
    assert_eq!(
        sentences(&[ingress, other]),
        ["The Service shop does not exist."]
    );
}

#[test]
fn a_workload_without_replicas_is_named_only_to_who_asks_about_its_service() {
    let template = json!({"metadata": {"labels": {"app": "web"}}});
    let objects = [
        object(
            "Deployment",
            json!({"replicas": 0, "template": template}),
            json!({}),
        ),
        object("Service", json!({"selector": {"app": "web"}}), json!({})),
    ];
    let (diagnosis, service) = (
        Diagnosis::of(&snapshot(&objects, Vec::new())),
        Name::new("Service", "shop", "web"),
    );

    assert_eq!(diagnosis.findings().count(), 0);
    assert_eq!(
        Vec::from_iter(diagnosis.about(&service).map(|finding| finding.cause)),
        [Cause::NoReplicas]
    );
}

#[test]
fn neither_an_unrelated_change_nor_a_later_one_is_blamed() {
    let broken = pod(json!({"name": "web", "state": {"waiting": {"reason": "ErrImagePull"}}}));
    let changes = vec![
        update(
            1,
            "2026-01-01T11:59:40Z",
            json!({"spec": {"containers": []}}),
        ),
        update(
            2,
            "2026-01-01T11:59:45Z",
            json!({"metadata": {"labels": {}}}),
        ),
        update(
            3,
            "2026-01-01T11:59:58Z",
            json!({"spec": {"containers": []}}),
        ),
    ];

    let diagnosis = Diagnosis::of(&snapshot(&[broken], changes));
    let commands = Vec::from_iter(diagnosis.findings().filter_map(Finding::undo_command));
    assert_eq!(commands, ["kontiki undo -n shop pods/web --before 1"]);
}

#[test]
fn a_bound_claim_is_reported_only_while_it_is_full() {
    let claim = |condition: &str| {
        let conditions = json!([{"type": condition, "status": "True", "message": "No room"}]);
        object(
            "PersistentVolumeClaim",
            json!({}),
            json!({"phase": "Bound", "conditions": conditions}),
        )
    };

    assert_eq!(sentences(&[claim("VolumeFull")]), ["No room."]);
    assert!(sentences(&[claim("Resizing")]).is_empty());
}

#[test]
fn a_volume_is_lost_only_with_the_one_node_that_can_have_it() {
    let node = |name: &str, ready: &str| {
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        json!({"kind": "Node", "metadata": {"name": name}, "status": status})
    };
    let unscheduled = json!({"type": "PodScheduled", "status": "False", "message": "0/1 nodes"});
    let sentence = |hosts: &[&str], node: Value| {
        let on_hosts = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": hosts});
        let affinity =
            json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [on_hosts]}]}});
        let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "web"}}]);
        sentences(&[
            node,
            json!({"kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": {"nodeAffinity": affinity}}),
            object("PersistentVolumeClaim", json!({"volumeName": "v"}), json!({"phase": "Bound"})),
            object("Pod", json!({"volumes": volumes}), json!({"conditions": [unscheduled]})),
        ])
        .concat()
    };

    let gone = sentence(&["a"], node("b", "True"));
    assert!(
        gone.contains("claim web is on the node a, which no longer exists"),
        "{gone}"
    );
    let down = sentence(&["a"], node("a", "Unknown"));
    assert!(
        down.contains("claim web is on the node a, which is not ready"),
        "{down}"
    );

    let no_room = "No node can take the pod: 0/1 nodes.";
    assert_eq!(sentence(&["a"], node("a", "True")), no_room);
    assert_eq!(sentence(&["a", "b"], node("b", "True")), no_room);
}
