//! Stored objects that the API server would never have written.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::control_on_etcd::etcd;
use crate::support::{KONTIKI, Process, client, free_ports, succeed, text, wait_for};

/// In the body of each object. It is valid base64.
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
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports(3));
    let _etcd = etcd(dir.path(), ports[0], ports[1]);
    let endpoint = format!("http://127.0.0.1:{}", ports[0]);
    let etcdctl = |arguments: &[&str]| {
        let mut command = Command::new(client("etcdctl"));
        text(
            &succeed(
                command
                    .env("ETCDCTL_API", "3")
                    .args(["--endpoints", &endpoint])
                    .args(arguments),
            )
            .stdout,
        )
        .to_string()
    };
    for (resource, prefix) in KINDS {
        for (name, content) in stored(resource) {
            etcdctl(&["put", &format!("/registry/{prefix}/team/{name}"), &content]);
        }
    }
    let (kubeconfig, log) = (
        dir.path().join("kubeconfig"),
        dir.path().join("control.log"),
    );
    let mut command = Command::new(KONTIKI);
    command
        .args(["control", "--log-level=debug", "--etcd-servers", &endpoint])
        .env_remove("KONTIKI_LOG");
    command.args(["--api-listen", &format!("127.0.0.1:{}", ports[2])]);
    command
        .arg("--data-dir")
        .arg(dir.path().join("control"))
        .arg("--kubeconfig")
        .arg(&kubeconfig);
    let mut control = Process::spawn("kontiki control", &mut command, &log);
    let kubectl = |arguments: &str| {
        let mut command = Command::new(client("kubectl"));
        command
            .env("HOME", dir.path())
            .arg("--kubeconfig")
            .arg(&kubeconfig)
            .args(arguments.split(' '));
        command
    };
    let works = |arguments: &str| {
        (kubeconfig.exists() && kubectl(arguments).output().unwrap().status.success()).then_some(())
    };

    wait_for("the controllers to work", WAIT_TIMEOUT, || {
        works("get serviceaccount default")
    });
    succeed(&mut kubectl("run web --image=web"));
    succeed(&mut kubectl(
        "wait pod/web --for=condition=PodScheduled=false --timeout=60s",
    ));
    succeed(&mut kubectl("create namespace team"));
    for (resource, _) in KINDS {
        let list = succeed(&mut kubectl(&format!(
            "get {resource} -n team -o jsonpath={{.items[*].metadata.name}}"
        )));
        assert_eq!(text(&list.stdout), "deep");
        let warning = text(&list.stderr);
        assert!(
            warning.contains("team/garbage, team/left-over, team/misnamed, team/mistyped"),
            "{warning}"
        );
        succeed(&mut kubectl(&format!(
            "delete {resource} -n team --wait=false deep garbage misnamed mistyped"
        )));
        let warning = succeed(&mut kubectl(&format!("get {resource} -n team"))).stderr;
        assert!(
            text(&warning).contains("by name: team/left-over\n"),
            "{}",
            text(&warning)
        );
    }
    // The error repeats the value.
    assert!(
        works(&format!(
            "patch pod web -p {}",
            json!({"metadata": {"labels": {"a": format!("{MARKER}!")}}})
        ))
        .is_none()
    );
    succeed(&mut kubectl("delete namespace team --timeout=60s"));
    assert!(!etcdctl(&["get", "--prefix", "--keys-only", "/registry/"]).contains("/team/"));

    assert!(control.terminate(WAIT_TIMEOUT).success());
    let log = std::fs::read_to_string(log).unwrap();
    assert!(
        log.contains("/registry/secrets/team/mistyped") && log.contains("request failed"),
        "{log}"
    );
    assert_eq!(log.lines().find(|line| line.contains(MARKER)), None);
}
