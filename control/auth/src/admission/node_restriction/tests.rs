//! NodeRestriction for the agent of node `a`.

use serde_json::{Value, json};

use super::*;
use crate::authentication::user::{AUTHENTICATED, NODES};
use crate::authorization::testing::user;

fn object(yaml: &str) -> Value {
    kontiki_schema::strict::plain_yaml(yaml.as_bytes()).unwrap()
}

fn agent() -> User {
    user("system:node:a", &[NODES, AUTHENTICATED])
}

/// Runs as `robot` and mounts a token for `vault`.
const POD: &str = "{metadata: {name: web, uid: u1}, spec: {nodeName: a, serviceAccountName: robot,
    volumes: [{name: p, projected: {sources: [{serviceAccountToken: {path: t, audience: vault}}]}}]}}";

fn kind(group: &str, resource: &str) -> &'static Kind {
    kontiki_kinds::catalog::kind(group, resource)
}

fn why(result: Result<(), ApiError>) -> String {
    result.map_or_else(
        |error| {
            error
                .message
                .split_once("forbidden: ")
                .unwrap()
                .1
                .to_owned()
        },
        |()| "fine".to_owned(),
    )
}

fn created(resource: &str, text: &str) -> String {
    let group = if resource == "leases" {
        "coordination.k8s.io"
    } else {
        ""
    };
    let uid_of = |node: &str| (node == "a").then(|| "node-1".to_owned());
    why(check_new(
        &agent(),
        kind(group, resource),
        &object(text),
        uid_of,
    ))
}

#[test]
fn agents_register_only_their_own_node_without_restricted_labels() {
    assert_eq!(
        created(
            "nodes",
            "{metadata: {name: a, labels: {kubernetes.io/os: linux, disk: ssd}}}"
        ),
        "fine"
    );
    assert_eq!(
        created("nodes", "{metadata: {name: b}}"),
        "node \"a\" is not allowed to modify node \"b\""
    );

    for (label, is_allowed) in [
        ("kubernetes.io/hostname", true),
        ("topology.kubernetes.io/zone", true),
        ("node.kubernetes.io/anything", true),
        ("rack.kubelet.kubernetes.io/x", true),
        ("example.com/team", true),
        ("notkubernetes.io/x", true),
        ("node-restriction.kubernetes.io/secure", false),
        ("x.node-restriction.kubernetes.io/secure", false),
        ("node-role.kubernetes.io/control-plane", false),
        ("kubernetes.io/unknown", false),
        ("k8s.io/unknown", false),
    ] {
        let expected = if is_allowed {
            "fine".to_owned()
        } else {
            format!("node \"a\" is not allowed to set the following labels: {label}")
        };
        assert_eq!(
            created(
                "nodes",
                &format!("{{metadata: {{name: a, labels: {{{label}: x}}}}}}")
            ),
            expected
        );
    }
    for range in ["podCIDR: 10.1.2.0/24", "podCIDRs: [10.1.2.0/24]"] {
        let node = format!("{{metadata: {{name: a}}, spec: {{{range}}}}}");
        assert_eq!(
            created("nodes", &node),
            "node \"a\" is not allowed to choose spec.podCIDR"
        );
    }
    assert_eq!(
        created(
            "leases",
            "{metadata: {name: a, namespace: kube-node-lease}}"
        ),
        "fine"
    );
    assert_ne!(
        created(
            "leases",
            "{metadata: {name: b, namespace: kube-node-lease}}"
        ),
        "fine"
    );
    assert_ne!(
        created("leases", "{metadata: {name: a, namespace: default}}"),
        "fine"
    );
}

#[test]
fn agents_create_only_mirror_pods_without_references() {
    let mirror = json!({
        "metadata": {
            "name": "p", "namespace": "team", "annotations": {"kubernetes.io/config.mirror": "x"},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "a", "uid": "node-1", "controller": true}],
        },
        "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "i"}]},
    });
    let with = |pointer: &str, value: Value| {
        let mut pod = mirror.clone();
        let (parent, key) = pointer.rsplit_once('/').unwrap();
        pod.pointer_mut(parent).unwrap()[key] = value;
        created("pods", &pod.to_string())
    };
    assert_eq!(created("pods", &mirror.to_string()), "fine");

    let owner = |change: Value| {
        let mut owner = mirror["metadata"]["ownerReferences"][0].clone();
        owner
            .as_object_mut()
            .unwrap()
            .extend(change.as_object().unwrap().clone());
        with("/metadata/ownerReferences", json!([owner]))
    };
    let secret = json!([{"name": "s", "secret": {"secretName": "x"}}]);
    let token =
        json!([{"name": "s", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}]);
    let owners = vec![mirror["metadata"]["ownerReferences"][0].clone(); 2];
    for (refusal, part) in [
        (with("/metadata/annotations", json!({})), "mirror pods"),
        (
            with("/spec/nodeName", json!("b")),
            "spec.nodeName set to itself",
        ),
        (
            with("/spec/serviceAccountName", json!("robot")),
            "reference a service account",
        ),
        (with("/spec/volumes", secret), "reference secrets"),
        (with("/spec/resourceClaims", json!([{}])), "resourceclaims"),
        (with("/spec/volumes", json!([{"csi": {}}])), "csidrivers"),
        (
            with("/spec/volumes", json!([{"glusterfs": {}}])),
            "endpoints",
        ),
        (
            with("/spec/volumes", token),
            "reference service account tokens",
        ),
        (
            with("/metadata/ownerReferences", json!([])),
            "an owner reference",
        ),
        (
            with("/metadata/ownerReferences", json!(owners)),
            "single owner reference",
        ),
        (owner(json!({"name": "b"})), "owner reference set to itself"),
        (
            owner(json!({"uid": "node-0"})),
            "UID mismatch: expected node-0 got node-1",
        ),
        (
            owner(json!({"kind": "Secret"})),
            "owner reference set to itself",
        ),
        (
            owner(json!({"controller": false})),
            "a controller owner reference",
        ),
        (
            owner(json!({"blockOwnerDeletion": true})),
            "must not set blockOwnerDeletion",
        ),
    ] {
        assert!(refusal.contains(part), "{refusal:?} for {part}");
    }
}

#[test]
fn agents_update_only_their_own_objects_and_no_taints_or_restricted_labels() {
    let existing = |resource: &str, text: &str| {
        why(check_existing(
            &agent(),
            kind("", resource),
            &object(text),
            Operation::Update,
        ))
    };
    assert_eq!(
        existing("pods", "{metadata: {name: p}, spec: {nodeName: a}}"),
        "fine"
    );
    assert_ne!(
        existing("pods", "{metadata: {name: p}, spec: {nodeName: b}}"),
        "fine"
    );
    assert_ne!(existing("pods", "{metadata: {name: p}, spec: {}}"), "fine");
    assert_eq!(existing("nodes", "{metadata: {name: a}}"), "fine");
    assert_ne!(existing("nodes", "{metadata: {name: b}}"), "fine");

    let changed = |resource: &str, old: &str, new: &str| {
        why(check_change(
            &agent(),
            kind("", resource),
            &object(old),
            &object(new),
        ))
    };
    let node = "{metadata: {name: a, labels: {node-restriction.kubernetes.io/tier: high}}, \
                spec: {taints: [{key: k, effect: NoExecute}]}}";
    for (new, expected) in [
        (node.to_owned(), "fine"),
        (
            node.replace("labels: {", "labels: {kubernetes.io/arch: arm64, "),
            "fine",
        ),
        (
            node.replace("high", "low"),
            "is not allowed to modify labels: node-restriction.kubernetes.io/tier",
        ),
        (
            node.replace(", labels: {node-restriction.kubernetes.io/tier: high}", ""),
            "is not allowed to modify labels: node-restriction.kubernetes.io/tier",
        ),
        (
            node.replace("NoExecute", "NoSchedule"),
            "node \"a\" is not allowed to modify taints",
        ),
        (
            node.replace("{key: k, effect: NoExecute}", ""),
            "node \"a\" is not allowed to modify taints",
        ),
        (
            node.replace("spec: {", "spec: {podCIDR: 10.1.2.0/24, "),
            "node \"a\" is not allowed to choose spec.podCIDR",
        ),
    ] {
        assert_eq!(changed("nodes", node, &new), expected, "{new}");
    }
    let pod = "{metadata: {name: p, labels: {app: web}}, status: {phase: Pending}}";
    assert_eq!(
        changed("pods", pod, &pod.replace("Pending", "Running")),
        "fine"
    );
    assert_ne!(changed("pods", pod, &pod.replace("web", "bank")), "fine");
}

#[test]
fn agents_get_only_tokens_that_their_pods_mount() {
    let asked = |account: &str, spec: Value, pod: Option<&str>| {
        let pod = pod.map(object);
        why(check_token(
            &agent(),
            account,
            &json!({"spec": spec}),
            pod.as_ref(),
            &[],
        ))
    };
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "u1"});
    let vault = json!({"audiences": ["vault"], "boundObjectRef": bound});
    assert_eq!(asked("robot", vault.clone(), Some(POD)), "fine");

    let elsewhere = POD.replace("nodeName: a", "nodeName: b");
    let node = json!({"kind": "Node", "apiVersion": "v1", "name": "a", "uid": "u1"});
    let node = json!({"audiences": ["vault"], "boundObjectRef": node});
    let without_uid = json!({"audiences": ["vault"], "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "web"}});
    for (refusal, part) in [
        (
            asked("robot", json!({"audiences": ["vault"]}), None),
            "not bound to a pod",
        ),
        (asked("robot", node, Some(POD)), "not bound to a pod"),
        (asked("robot", without_uid, Some(POD)), "without a uid"),
        (
            asked("robot", vault.clone(), Some(&elsewhere)),
            "different node",
        ),
        (
            asked("keeper", vault, Some(POD)),
            "different serviceaccount name",
        ),
        (
            asked("robot", json!({"boundObjectRef": bound}), Some(POD)),
            "audience",
        ),
        (
            asked(
                "robot",
                json!({"audiences": ["bank"], "boundObjectRef": bound}),
                Some(POD),
            ),
            "not authorized to request tokens for audience \"bank\"",
        ),
        (
            asked(
                "robot",
                json!({"audiences": ["vault", "bank"], "boundObjectRef": bound}),
                Some(POD),
            ),
            "0 or 1 audiences",
        ),
    ] {
        assert!(refusal.contains(part), "{refusal:?} for {part}");
    }
}

#[test]
fn agents_choose_neither_the_owners_of_their_node_nor_the_claims_of_their_pods() {
    let changed = |resource, old, new: &str| {
        why(check_change(
            &agent(),
            kind("", resource),
            &object(old),
            &object(new),
        ))
    };
    let owned = "{metadata: {name: a, ownerReferences: [{apiVersion: v1, kind: Node, name: absent, uid: u}]}}";
    assert_eq!(
        created("nodes", owned),
        "node \"a\" is not allowed to set ownerReferences"
    );
    assert_eq!(
        changed("nodes", "{metadata: {name: a}}", owned),
        "node \"a\" is not allowed to modify ownerReferences"
    );
    assert_eq!(changed("nodes", owned, owned), "fine");

    for field in [
        "resourceClaimStatuses",
        "extendedResourceClaimStatus",
        "nodeAllocatableResourceClaimStatuses",
    ] {
        let claimed = format!("{{status: {{{field}: [{{name: gpu}}]}}}}");
        assert_eq!(
            changed("pods", "{status: {}}", &claimed),
            "node \"a\" cannot update resource claim statuses"
        );
    }
}

#[test]
fn a_certificate_is_requested_only_for_an_own_pod_that_mounts_it() {
    let get = |resource: &str, _: Option<&str>, name: &str| {
        let source = json!({"podCertificate": {"signerName": "a.io/pods"}});
        let node = if name == "theirs" { "b" } else { "a" };
        let spec = json!({"nodeName": node, "serviceAccountName": "robot", "volumes": [{"projected": {"sources": [source]}}]});
        Some(json!({"metadata": {"uid": resource}, "spec": spec}))
    };
    let own = object(
        "{spec: {signerName: a.io/pods, nodeName: a, nodeUID: nodes, podName: web, podUID: pods,
                 serviceAccountName: robot, serviceAccountUID: serviceaccounts}}",
    );
    assert_eq!(
        pod_certificate_error(
            "a",
            certificates_v1::PodCertificateRequest::of(&own),
            get,
            || false
        ),
        None
    );
    for field in own["spec"].as_object().unwrap().keys() {
        let mut forged = own.clone();
        forged["spec"][field] = "theirs".into();
        let request = certificates_v1::PodCertificateRequest::of(&forged);
        let is_allowed =
            |is_granted| pod_certificate_error("a", request, get, || is_granted).is_none();

        assert!(!is_allowed(false), "{field}");
        assert_eq!(is_allowed(true), field == "signerName", "{field}");
    }
}

#[test]
fn a_node_reports_only_the_expansion_of_a_claim() {
    let old = json!({"metadata": {"name": "c"}, "status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}});
    let is_allowed = |change: Value| {
        let mut new = old.clone();
        json_patch::merge(&mut new, &change);
        check_change(&agent(), kind("", "persistentvolumeclaims"), &old, &new).is_ok()
    };

    assert!(is_allowed(
        json!({"status": {"capacity": {"storage": "2Gi"}, "conditions": []}})
    ));
    assert!(!is_allowed(json!({"status": {"phase": "Lost"}})));
    assert!(!is_allowed(json!({"metadata": {"labels": {"a": "b"}}})));
}

#[test]
fn agents_create_and_delete_only_their_own_csi_node_and_resource_slices() {
    let csi_nodes = kind("storage.k8s.io", "csinodes");
    let slices = kind("resource.k8s.io", "resourceslices");
    for (kind, text, expected) in [
        (csi_nodes, "metadata: {name: a}", "fine"),
        (csi_nodes, "metadata: {name: b}", "not allowed to modify"),
        (slices, "spec: {nodeName: a}", "fine"),
        (slices, "spec: {nodeName: b}", "the same NodeName"),
    ] {
        let created = check_new(&agent(), kind, &object(text), |_| None);
        let deleted = check_existing(&agent(), kind, &object(text), Operation::Delete);
        assert!(why(created).contains(expected), "{text}");
        assert!(why(deleted).contains(expected), "{text}");
    }
}
