//! `kontiki history` and `kontiki undo`: `docs/guide/history.md`.
//!
//! xtask: slow, guard

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{KONTIKI, text, wait_for};

const SHOP: &str = "---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: 'web:1'}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: key, namespace: shop}, stringData: {word: horse}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: site, namespace: shop}, data: {title: first}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";
/// `horse` and `zebra` in base64.
const VALUES: [&str; 4] = ["horse", "zebra", "aG9yc2U", "emVicmE"];

pub(super) fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

pub(super) fn run(kubeconfig: &Path, line: &str) -> Result<String, String> {
    let output = Command::new(KONTIKI)
        .args(words(line))
        .env("KUBECONFIG", kubeconfig)
        .output()
        .unwrap();
    let all = text(&output.stdout) + &text(&output.stderr);
    if output.status.success() {
        Ok(all)
    } else {
        Err(all)
    }
}

fn changes(kubeconfig: &Path, line: &str) -> Vec<Value> {
    let answer: Value =
        serde_json::from_str(&run(kubeconfig, &format!("history -o json {line}")).unwrap())
            .unwrap();
    answer["changes"].as_array().unwrap().clone()
}

#[test]
fn changes_and_deletions_are_undone_after_the_loss_of_the_leader() {
    let mut dev = Dev::start(3, 0);
    let (kubectl, admin) = (dev.kubectl(), dev.kubeconfig());
    let get = |object: &str, path: &str| {
        kubectl.run(&[
            "-n",
            "shop",
            "get",
            object,
            &format!("-ojsonpath={{{path}}}"),
        ])
    };
    kubectl.file("apply", SHOP);
    kubectl.run(&words("-n shop set image deployment/web web=web:2"));
    kubectl.run(&words("-n shop scale deployment/web --replicas=3"));
    kubectl.file(
        "apply",
        &SHOP.replace("horse", "zebra").replace("web:1", "web:3"),
    );
    kubectl.run(&words("-n shop delete configmap/site pvc/data"));
    let leader = dev.kill_leader();

    let shown = wait_for("the history", TIMEOUT, || {
        run(admin, "history -n shop deploy/web").ok()
    });
    for part in [
        "created Deployment shop/web  by kubernetes-admin",
        "image: web:1",
        "-   replicas: 1",
        "+   replicas: 3",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    let versions = changes(admin, "-n shop deploy/web");
    assert_eq!(versions.len(), 4, "statuses stay out: {shown}");
    let all = run(admin, "history -A --since 10m").unwrap();
    assert!(
        all.contains("deleted ConfigMap shop/site") && all.contains("created ReplicaSet shop/web-"),
        "{all}"
    );
    assert!(!all.contains("Event") && !all.contains("Lease"), "{all}");

    assert!(
        run(admin, "undo -n shop deploy/web")
            .unwrap_err()
            .contains("nothing was changed")
    );
    run(admin, "undo -n shop deploy/web --yes").unwrap();
    assert_eq!(get("deploy/web", "..image"), "web:2");
    run(
        admin,
        &format!(
            "undo -n shop deploy/web --yes --to {}",
            versions[0]["version"]
        ),
    )
    .unwrap();
    assert_eq!(
        [
            get("deploy/web", "..image"),
            get("deploy/web", ".spec.replicas")
        ],
        ["web:1", "1"]
    );
    run(admin, "undo -n shop cm/site --yes").unwrap();
    assert_eq!(get("cm/site", ".data.title"), "first");
    assert!(
        run(admin, "undo -n shop pvc/data --yes")
            .unwrap()
            .contains("The volume's data does not come back")
    );
    assert!(
        run(admin, "history nothing/x")
            .unwrap_err()
            .contains("no kind \"nothing\"")
    );

    let secret = [
        "history -n shop secret/key",
        "history -n shop -o json",
        "undo -n shop secret/key --yes",
    ];
    let said = secret.map(|line| run(admin, line).unwrap()).concat();
    assert!(
        said.contains("(hidden, changed)") && !VALUES.iter().any(|value| said.contains(value)),
        "{said}"
    );
    assert_eq!(get("secret/key", ".data.word"), "aG9yc2U=");
    dev.restart(&leader);
    let stored = dev.etcdctl().run(&["get", "--prefix", "/kontiki/history/"]);
    assert!(stored.contains("k8s:enc:") && !VALUES.iter().any(|value| stored.contains(value)));
    dev.stop();
}

#[test]
fn the_past_obeys_rbac_and_undo_obeys_admission() {
    let mut dev = Dev::start(1, 0);
    let (kubectl, admin, ann) = (dev.kubectl(), dev.kubeconfig(), &dev.kubeconfig_of("ann"));
    let allow = || {
        kubectl.run(&words(
            "-n shop create role reader --verb=get,list --resource=configmaps",
        ));
        kubectl.run(&words(
            "-n shop create rolebinding ann --role=reader --user=ann",
        ));
    };
    kubectl.file("apply", SHOP);
    assert!(
        run(ann, "history -n shop cm/site")
            .unwrap_err()
            .contains("forbidden")
    );
    assert!(changes(ann, "-A").is_empty());
    allow();
    kubectl.run(&words("-n shop delete cm/site"));
    let kinds = Vec::from_iter(
        changes(ann, "-A")
            .into_iter()
            .map(|change| change["write"]["kind"].clone()),
    );
    assert!(
        !kinds.is_empty() && kinds.iter().all(|kind| kind == "ConfigMap"),
        "{kinds:?}"
    );
    assert!(
        run(ann, "undo -n shop secret/key --yes")
            .unwrap_err()
            .contains("cannot get")
    );
    assert!(
        run(ann, "undo -n shop cm/site --yes")
            .unwrap_err()
            .contains("cannot create")
    );
    kubectl.run(&words("-n shop create quota none --hard=configmaps=0"));
    wait_for("the quota to refuse", TIMEOUT, || {
        run(admin, "undo -n shop cm/site")
            .err()
            .filter(|why| why.contains("exceeded quota"))
    });

    // The next owner of the name.
    kubectl.run(&words("delete namespace shop"));
    kubectl.run(&words("create namespace shop"));
    allow();
    assert!(changes(ann, "-n shop cm/site").is_empty());
    assert!(
        changes(ann, "-n shop")
            .iter()
            .all(|change| change["subject"]["name"] != "site")
    );
    run(admin, "undo -n shop deploy/web --yes").unwrap();
    dev.stop();
}

#[test]
fn the_history_keeps_its_size_and_survives_a_new_key() {
    let mut dev = Dev::start_by(Command::new(KONTIKI), 1, 0, &["--history-size=1"]);
    let (kubectl, admin) = (dev.kubectl(), dev.kubeconfig());
    kubectl.run(&words(
        "create secret generic key --from-literal=word=horse",
    ));
    kubectl.run(&words("delete secret key"));
    let object = |number: usize, size: usize| {
        format!(
            "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: c{number}}}, data: {{a: {}}}}}\n",
            "x".repeat(size)
        )
    };
    let flood =
        String::from_iter((0..20).map(|number| object(number, 50_000))) + &object(20, 200_000);
    kubectl.file("create", &flood);
    kubectl.file("delete", &flood);
    wait_for("the oldest records to go", TIMEOUT, || {
        changes(admin, "cm/c0").is_empty().then_some(())
    });
    assert!(
        run(admin, "undo cm/c20 --yes")
            .unwrap_err()
            .contains("too large to keep")
    );
    let by_ann = "undo --by ann --since 1h --yes";
    let refusal = run(admin, by_ann).unwrap_err();
    for part in [
        "GAP: the history lacks changes of configmaps",
        "--accept gaps",
    ] {
        assert!(refusal.contains(part), "{part}: {refusal}");
    }
    run(admin, &format!("{by_ann} --accept gaps")).unwrap();

    run(admin, "history forget cm/c18 --yes").unwrap();
    assert!(changes(admin, "cm/c18").is_empty());
    run(admin, "undo cm/c19 --yes").unwrap();

    let server = dev.dir.path().join("data/server-1");
    run(
        admin,
        &format!(
            "rotate encryption-key --yes --data-dir {}",
            server.display()
        ),
    )
    .unwrap();
    run(admin, "undo secret/key --yes").unwrap();
    assert_eq!(kubectl.field("secret/key", ".data.word"), "aG9yc2U=");
    dev.stop();
}

#[test]
fn a_change_past_the_retention_is_neither_shown_nor_undone() {
    let mut dev = Dev::start_by(Command::new(KONTIKI), 1, 0, &["--history-retention=1ms"]);
    let (kubectl, admin) = (dev.kubectl(), dev.kubeconfig());
    kubectl.run(&words(
        "create secret generic key --from-literal=word=horse",
    ));
    kubectl.run(&words("delete secret key"));

    wait_for("the records to expire", TIMEOUT, || {
        changes(admin, "secret/key").is_empty().then_some(())
    });
    run(admin, "undo secret/key --yes").unwrap_err();
    dev.stop();
}
