//! Stored objects that the API server would never have written.
//!
//! xtask: slow, guard

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::store::{StoreCluster, etcd};
use crate::support::{succeed, text};

/// This text is in the body of each object. It is valid base64.
const MARKER: &str = "NeverInTheLog000";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Each kind's resource, and its prefix in the store.
const KINDS: [(&str, &str); 3] = [
    ("pods", "pods"),
    ("secrets", "secrets"),
    ("services", "services/specs"),
];

/// Names and contents of the objects of each kind.
fn stored(resource: &str) -> [(&'static str, String); 5] {
    let object = |name: &str, more: Value| {
        let mut metadata =
            json!({"name": name, "namespace": "team", "uid": format!("{resource}-{name}")});
        metadata["annotations"] = json!({"a": MARKER});
        metadata
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        json!({"metadata": metadata, "type": "kubernetes.io/tls", "data": {"tls.key": MARKER}})
            .to_string()
    };
    let deep = format!("{}{{}}{}", r#"{"f:a":"#.repeat(500), "}".repeat(500));
    [
        (
            "deep",
            object("deep", json!({"managedFields": [{"fieldsV1": "@"}]})).replace(r#""@""#, &deep),
        ),
        ("garbage", format!("k8s {MARKER}")),
        ("left-over", MARKER.to_owned()),
        ("misnamed", object("other", json!({}))),
        (
            "mistyped",
            object(
                "mistyped",
                json!({"labels": MARKER, "finalizers": ["a.io/b"]}),
            ),
        ),
    ]
}

#[test]
fn unreadable_objects_block_nothing_can_be_deleted_and_stay_out_of_the_log() {
    let store = StoreCluster::single(&mut etcd());
    let etcdctl = store.etcdctl(&[0]);
    for (resource, prefix) in KINDS {
        for (name, content) in stored(resource) {
            etcdctl.run(&["put", &format!("/registry/{prefix}/team/{name}"), &content]);
        }
    }
    let (mut control, kubectl) = store.start_control(&["--log-level=debug"]);

    succeed(&mut kubectl.line("run web --image=web"));
    succeed(&mut kubectl.line("wait pod/web --for=condition=PodScheduled=false --timeout=60s"));
    succeed(&mut kubectl.line("create namespace team"));
    for (resource, _) in KINDS {
        let list = succeed(&mut kubectl.line(&format!(
            "get {resource} -n team -o jsonpath={{.items[*].metadata.name}}"
        )));
        assert_eq!(text(&list.stdout), "deep");
        let warning = text(&list.stderr);
        assert!(
            warning.contains("team/garbage, team/left-over, team/misnamed, team/mistyped"),
            "{warning}"
        );
        succeed(&mut kubectl.line(&format!(
            "delete {resource} -n team --wait=false deep garbage misnamed mistyped"
        )));
        let warning = succeed(&mut kubectl.line(&format!("get {resource} -n team"))).stderr;
        assert!(
            text(&warning).contains("by name: team/left-over\n"),
            "{}",
            text(&warning)
        );
    }
    // The error repeats the value.
    let patch = json!({"metadata": {"labels": {"a": format!("{MARKER}!")}}});
    let error = kubectl.refused(&["patch", "pod/web", "-p", &patch.to_string()]);
    assert!(
        error.contains(&format!("Invalid value: \"{MARKER}!")),
        "{error}"
    );
    succeed(&mut kubectl.line("delete namespace team --timeout=60s"));
    assert!(
        !etcdctl
            .run(&["get", "--prefix", "--keys-only", "/registry/"])
            .contains("/team/")
    );

    assert!(control.terminate(WAIT_TIMEOUT).success());
    let log = std::fs::read_to_string(store.path().join("control.log")).unwrap();
    assert!(
        log.contains("/registry/secrets/team/mistyped") && log.contains("request failed"),
        "{log}"
    );
    assert_eq!(log.lines().find(|line| line.contains(MARKER)), None);
}
