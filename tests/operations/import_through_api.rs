//! `kontiki import --from-kubeconfig`, between two clusters whose controllers run.

use std::process::Command;

use crate::support::dev::Dev;
use crate::support::programs::kontiki;
use crate::support::{Kubectl, await_eq, refusal, succeed, text};

const SOURCE: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: databases.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {kind: Database, plural: databases}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: c, image: "web:1"}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.96.0.80, ports: [{port: 80, nodePort: 30080}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: done}
spec:
  completions: 0
  template:
    spec: {restartPolicy: Never, containers: [{name: c, image: job}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {volumeName: disk, storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {colour: red}
"#;

const VOLUME: &str = "
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /srv/disk}}
";

const DEAD_WEBHOOK: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: down}
webhooks:
- name: down.example.org
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: default, name: gone}}
  rules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [configmaps]}]
";

const DATABASE: &str = "
apiVersion: example.org/v1
kind: Database
metadata: {name: db}
";

const PASSWORD: &str = "
apiVersion: v1
kind: Secret
metadata:
  name: password
  ownerReferences: [{apiVersion: example.org/v1, kind: Database, name: db, uid: UID, controller: true}]
";

#[test]
fn errors_in_the_source_name_the_flags_of_the_source() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let contexts = "contexts: [{name: old}]";

    for (content, more, expected) in [
        (
            contexts,
            "--dry-run",
            "pass --from-kubeconfig, or --from-context",
        ),
        (
            contexts,
            "--from-context=new",
            "--from-context: the kubeconfig has no such",
        ),
        ("[", "--dry-run", "--from-kubeconfig: cannot read"),
    ] {
        std::fs::write(&file, content).unwrap();

        let why = refusal(
            kontiki()
                .args(["import", more, "--from-kubeconfig"])
                .arg(file.path()),
        );

        assert!(why.contains(expected), "{why}");
    }
}

#[test]
fn a_namespace_comes_over_and_a_second_run_brings_what_has_changed() {
    let source = Dev::start(1, 0);
    let target = Dev::start(1, 0);
    let [old, new] = [&source, &target].map(|dev| dev.kubectl().with("--namespace=shop"));
    fill(&old);

    let report = text(&succeed(&mut import(&source, &target, "--dry-run")).stdout);
    assert!(
        report.contains("shop/data stays Pending until you create PersistentVolume disk"),
        "{report}"
    );
    assert!(!new.succeeds(&["get", "namespace/shop"]));

    succeed(&mut import(&source, &target, "--namespace=shop"));
    assert!(!new.succeeds(&["get", "namespace/bank"]));
    assert_eq!(new.run(&["get", "jobs,pv", "-o", "name"]), "");
    assert_eq!(new.field("service/web", ".spec.clusterIP"), "10.96.0.80");
    assert_eq!(new.field("service/web", "..nodePort"), "30080");
    assert_eq!(
        new.field("secret/password", ".metadata.ownerReferences[*].uid"),
        new.field("database/db", ".metadata.uid")
    );

    // The Deployment has adopted both revisions, and made no third.
    new.await_field("deployment/web", ".status.updatedReplicas", "1");
    let owners = ".items[*].metadata.ownerReferences[*].name";
    new.await_field("replicasets", owners, "web web");

    assert_eq!(new.field("pvc/data", ".status.phase"), "Pending");
    new.file("create", VOLUME);
    new.await_field("pvc/data", ".status.phase", "Bound");

    new.run(&["create", "configmap", "taken", "--from-literal=by=target"]);
    old.run(&["create", "configmap", "taken", "--from-literal=by=source"]);
    old.run(&["patch", "configmap/settings", "-p", "data: {colour: blue}"]);
    succeed(&mut import(&source, &target, "--namespace=shop"));
    assert_eq!(new.field("configmap/settings", ".data.colour"), "blue");
    assert_eq!(new.field("configmap/taken", ".data.by"), "target");
    assert_eq!(new.field("pvc/data", ".status.phase"), "Bound");

    // What the target's controllers have done is no change of a copy. A user's edit is one.
    old.run(&[
        "label",
        "deployment/web",
        "service/web",
        "secret/password",
        "moved=yes",
    ]);
    old.run(&["patch", "configmap/settings", "-p", "data: {colour: green}"]);
    new.run(&["patch", "configmap/settings", "-p", "data: {colour: white}"]);
    let error = refusal(&mut import(&source, &target, "--namespace=shop"));
    assert!(error.contains("pass --accept conflicts"), "{error}");
    succeed(import(&source, &target, "--namespace=shop").arg("--accept=conflicts"));
    assert_eq!(new.field("configmap/settings", ".data.colour"), "white");
    for object in ["deployment/web", "service/web", "secret/password"] {
        assert_eq!(new.field(object, ".metadata.labels.moved"), "yes");
    }
    let report = import(&source, &target, "--dry-run").output().unwrap();
    let report = text(&report.stdout);
    assert!(report.contains(" 0 to update"), "{report}");

    // The field managers have come along, or this apply would conflict with the import.
    let service = SOURCE.split("---").find(|it| it.contains("kind: Service"));
    apply(&new, &service.unwrap().replace("30080", "30081"));

    let error = refusal(&mut import(&source, &source, "--dry-run"));
    assert!(error.contains("the same cluster"), "{error}");
}

#[test]
fn a_dry_run_names_what_the_target_would_refuse() {
    let source = Dev::start(1, 0);
    let target = Dev::start(1, 0);
    let [old, new] = [&source, &target].map(|dev| dev.kubectl().with("--namespace=shop"));
    old.run(&["create", "namespace", "shop"]);

    // The target's definition stays, and has a rule that the source's lacks.
    let definition = SOURCE.split("---").next().unwrap();
    let strict = "{type: object, required: [spec], properties: {spec: {type: object}}}";
    old.file("create", definition);
    new.file("create", &definition.replace("{type: object}", strict));
    for kubectl in [&old, &new] {
        kubectl.run(&[
            "wait",
            "crd/databases.example.org",
            "--for=condition=Established",
        ]);
    }
    old.file("create", DATABASE);

    let output = import(&source, &target, "--dry-run").output().unwrap();

    let report = text(&output.stdout);
    let (_, refused) = report.split_once("WOULD BE REFUSED").expect(&report);
    assert!(
        refused.contains("shop/db") && refused.contains("spec: Required value"),
        "{report}"
    );
    assert!(!output.status.success());
    assert!(!new.succeeds(&["get", "namespace/shop"]));
}

#[test]
fn a_dry_run_fails_if_the_target_cannot_judge_an_object() {
    let source = Dev::start(1, 0);
    let target = Dev::start(1, 0);
    let old = source.kubectl().with("--namespace=default");
    old.run(&["create", "configmap", "settings"]);
    succeed(&mut import(&source, &target, "--dry-run"));

    let new = target.kubectl();
    new.file("create", DEAD_WEBHOOK);
    let probe = ["create", "configmap", "probe", "--dry-run=server"];
    await_eq(|| new.succeeds(&probe).to_string(), "false");
    let output = import(&source, &target, "--dry-run").output().unwrap();

    let report = text(&output.stdout);
    let (_, unchecked) = report.split_once("NOT CHECKED").expect(&report);
    assert!(
        unchecked.contains("default/settings") && unchecked.contains("down.example.org"),
        "{report}"
    );
    assert!(!output.status.success());
}

fn fill(kubectl: &Kubectl) {
    kubectl.run(&["create", "namespace", "shop"]);
    kubectl.run(&["create", "namespace", "bank"]);
    kubectl.file("create", VOLUME);
    apply(kubectl, SOURCE);

    kubectl.await_field("deployment/web", ".status.updatedReplicas", "1");
    kubectl.run(&["set", "image", "deployment/web", "c=web:2"]);
    kubectl.await_field("replicasets", ".items[*].kind", "ReplicaSet ReplicaSet");
    kubectl.await_field("pvc/data", ".status.phase", "Bound");
    kubectl.run(&["wait", "job/done", "--for=condition=Complete"]);

    kubectl.run(&[
        "wait",
        "crd/databases.example.org",
        "--for=condition=Established",
    ]);
    kubectl.file("create", DATABASE);
    let uid = kubectl.field("database/db", ".metadata.uid");
    kubectl.file("create", &PASSWORD.replace("UID", &uid));
}

fn apply(kubectl: &Kubectl, manifest: &str) {
    let kubectl = kubectl.input(manifest);
    kubectl.run(&["apply", "--server-side", "-f", "-"]);
}

fn import(source: &Dev, target: &Dev, flag: &str) -> Command {
    let mut command = kontiki();
    command.args(["import", "--yes", flag]);
    command.arg("--from-kubeconfig").arg(source.kubeconfig());
    command.arg("--kubeconfig").arg(target.kubeconfig());
    command
}
