//! After `kontiki undo`, things work as they did; and it takes back a whole mistake.
//!
//! xtask: slow

use std::path::Path;

use super::history::{run, words};
use crate::support::Kubectl;
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::wait_for;

const SHOP: &str = "---
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: robot, namespace: shop}}
---
apiVersion: v1
kind: Secret
metadata: {name: token, namespace: shop, annotations: {kubernetes.io/service-account.name: robot}}
type: kubernetes.io/service-account-token
---
{apiVersion: v1, kind: Secret, metadata: {name: key, namespace: shop}, stringData: {word: horse}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {type: NodePort, ports: [{port: 80}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: shop}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
      - name: web
        image: busybox
        imagePullPolicy: Never
        command: [sh, -c, 'echo $WORD >> /data/starts; exec sleep 600']
        env: [{name: WORD, valueFrom: {secretKeyRef: {name: key, key: word}}}]
        volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, namespace: shop}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: busybox, imagePullPolicy: Never, command: [sh, -c, 'true']}]}}}
---
";

const WIDGETS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.test.example}
spec:
  group: test.example
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

fn get(kubectl: &Kubectl, namespace: &str, object: &str, path: &str) -> String {
    kubectl.run(&[
        "-n",
        namespace,
        "get",
        object,
        &format!("-ojsonpath={{{path}}}"),
    ])
}

#[track_caller]
fn says(kubeconfig: &Path, line: &str, parts: &[&str]) -> String {
    let said = run(kubeconfig, line).unwrap();
    for part in parts {
        assert!(said.contains(part), "{part}: {said}");
    }
    said
}

// xtask: guard
#[test]
fn a_deleted_namespace_comes_back_with_its_data_also_in_two_runs() {
    let mut dev = Dev::start(1, 1);
    let (kubectl, admin, ann) = (dev.kubectl(), dev.kubeconfig(), &dev.kubeconfig_of("ann"));
    let shop = |object: &str, path: &str| get(&kubectl, "shop", object, path);
    let await_starts = |expected: &str| {
        wait_for("the pod's file", TIMEOUT, || {
            let output = kubectl
                .command(&words("-n shop exec deployment/web -- cat /data/starts"))
                .output();
            (output.unwrap().stdout == expected.as_bytes()).then_some(())
        });
    };
    kubectl.file("apply", SHOP);
    kubectl.run(&words(
        "-n shop wait job/migrate --for=condition=Complete --timeout=60s",
    ));
    await_starts("horse\n");
    kubectl.run(&words(
        r#"-n shop patch serviceaccount/default -p={"imagePullSecrets":[{"name":"key"}]}"#,
    ));
    let (service, token) = (
        shop("service/web", ".spec"),
        shop("secret/token", ".data.token"),
    );
    let volume = shop("pvc/data", ".spec.volumeName");
    kubectl.run(&[
        "patch",
        "pv",
        &volume,
        r#"-p={"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#,
    ]);

    // She sees all but Secrets, and may restore only some.
    kubectl.run(&words(
        "create clusterrolebinding view --clusterrole=view --user=ann",
    ));
    kubectl.run(&words(
        "create clusterrole some --verb=create --resource=namespaces,services",
    ));
    kubectl.run(&words(
        "create clusterrolebinding some --clusterrole=some --user=ann",
    ));
    kubectl.run(&words("delete namespace shop"));

    assert!(
        run(ann, "undo namespace/shop")
            .unwrap_err()
            .contains("nothing was changed")
    );
    let parts = [
        "2 to restore",
        "LEFT OUT: Deployment shop/web",
        "cannot create",
        "that you may not read",
    ];
    assert!(!says(ann, "undo namespace/shop --yes", &parts).contains("Secret shop/"));

    let parts = [
        "LEFT OUT: Job shop/migrate: it had finished",
        "bound to its volume",
        "a new token",
    ];
    let said = says(admin, "undo namespace/shop --yes", &parts);
    assert!(
        !said.contains("Service shop/web") && !said.contains("aG9yc2U"),
        "{said}"
    );
    await_starts("horse\nhorse\n");
    assert_eq!(shop("service/web", ".spec"), service);
    assert_eq!(
        shop("serviceaccount/default", ".imagePullSecrets[0].name"),
        "key"
    );
    wait_for("a new token", TIMEOUT, || {
        Some(shop("secret/token", ".data.token")).filter(|new| !new.is_empty() && *new != token)
    });

    says(
        admin,
        "undo namespace/shop --yes",
        &["Nothing to take back"],
    );
    let applied = kubectl.file("apply", SHOP);
    assert!(
        applied.contains("deployment.apps/web unchanged"),
        "{applied}"
    );
    dev.stop();
}

#[test]
fn one_users_changes_are_taken_back_with_their_cascade_and_those_of_others_stay() {
    let mut dev = Dev::start(1, 0);
    let (kubectl, admin) = (dev.kubectl(), dev.kubeconfig());
    let own = |object: &str, path: &str| get(&kubectl, "default", object, path);
    let as_ann = |line: &str| {
        kubectl.run(&words(&format!(
            "--as=ann --as-group=system:masters {line}"
        )))
    };
    kubectl.file("apply", WIDGETS);
    kubectl.run(&words(
        "wait --for=condition=Established crd/widgets.test.example",
    ));
    kubectl.file(
        "apply",
        "---\n{apiVersion: test.example/v1, kind: Widget, metadata: {name: w}}",
    );
    let owner = format!(
        "{{apiVersion: test.example/v1, kind: Widget, name: w, controller: true, uid: {}}}",
        own("widget/w", ".metadata.uid")
    );
    kubectl.file(
        "create",
        &format!(
            "---\n{{apiVersion: v1, kind: Secret, metadata: {{name: of-w, ownerReferences: [{owner}]}}}}"
        ),
    );
    kubectl.run(&words("create configmap shared --from-literal=a=1"));
    kubectl.run(&words("create configmap contested"));

    as_ann("label configmap/shared configmap/contested by=ann");
    as_ann("create configmap new");
    as_ann("delete crd/widgets.test.example");
    kubectl.run(&words("annotate configmap/shared by=admin"));
    kubectl.run(&words("label --overwrite configmap/contested by=admin"));
    wait_for("the garbage collector", TIMEOUT, || {
        kubectl
            .run(&words("get secret/of-w --ignore-not-found"))
            .is_empty()
            .then_some(())
    });

    let parts = [
        "4 to restore, 2 left out",
        "default/new: it was created",
        "default/contested: the fields of version",
    ];
    says(admin, "undo --by ann --since 10m -A --yes", &parts);
    assert_eq!(
        own("secret/of-w", ".metadata.ownerReferences[0].uid"),
        own("widget/w", ".metadata.uid")
    );
    assert_eq!(
        [
            own("cm/shared", ".metadata.labels.by"),
            own("cm/shared", ".metadata.annotations.by")
        ],
        ["", "admin"]
    );
    says(
        admin,
        "undo --by ann --since 10m -A --yes",
        &["Nothing to take back"],
    );
    dev.stop();
}

#[test]
fn server_side_apply_still_changes_and_prunes_what_undo_has_restored() {
    let mut dev = Dev::start(1, 0);
    let (kubectl, admin) = (dev.kubectl(), dev.kubeconfig());
    let apply = |data: &str| {
        let manifest = kubectl.manifest(&format!(
            "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: site}}, data: {data}}}"
        ));
        kubectl.run(&[
            "apply",
            "--server-side",
            "-f",
            manifest.path().to_str().unwrap(),
        ]);
    };

    for mistake in [
        r#"patch cm/site -p={"data":{"kept":"x","dropped":null}}"#,
        "delete cm/site",
    ] {
        apply("{kept: a, dropped: a}");
        kubectl.run(&words(mistake));
        run(admin, "undo cm/site --yes").unwrap();
        apply("{kept: b}");
        assert_eq!(
            kubectl.field("cm/site", ".data"),
            r#"{"kept":"b"}"#,
            "{mistake}"
        );
    }
    dev.stop();
}
