//! Real operators and their definitions, as their projects publish them.

use std::process::Command;

use super::{clients, helm};
use crate::support::dev::Dev;
use crate::support::images::busybox_image;
use crate::support::{KONTIKI, await_eq, succeed, text};

/// The path of a project's files.
fn published(name: &str) -> String {
    std::fs::read_to_string(clients().join(name)).unwrap()
}

fn manifest(name: &str) -> String {
    format!("--filename=tests/kubernetes/clients/{name}.yaml")
}

#[test]
fn cert_manager_argo_and_prometheus_define_their_objects() {
    let mut dev = Dev::start(1, 0);
    let kubectl = dev.kubectl();
    for name in [
        "cert-manager-definitions",
        "argo-definitions",
        "prometheus-definitions",
    ] {
        let flag = if name == "argo-definitions" {
            "--kustomize"
        } else {
            "--filename"
        };
        succeed(&mut kubectl.command(&["create", flag, &published(name)]));
    }
    kubectl.run(&["wait", "--for=condition=Established", "crd", "--all"]);
    kubectl.run(&["apply", "--server-side", &manifest("objects")]);
    assert!(
        kubectl
            .run(&["get", "cert", "--field-selector=spec.issuerRef.name=own"])
            .contains("web-tls")
    );
    assert_eq!(
        kubectl.field("smon/web", ".spec.endpoints[0].relabelings[0].action"),
        "replace"
    );

    let refused = kubectl.refused(&[
        "patch",
        "app/web",
        "--type=merge",
        "-p",
        "spec: {project: null}",
    ]);
    assert!(
        refused.contains("spec.project: Required value"),
        "{refused}"
    );
    dev.stop();
}

#[test]
fn kueue_admits_jobs_within_their_quota() {
    let mut dev = Dev::start(1, 1);
    let (kubectl, dir) = (dev.kubectl(), dev.dir.path().join("kueue"));
    std::fs::create_dir_all(dir.join("busybox")).unwrap();
    std::fs::copy(clients().join("kueue"), dir.join("busybox/manager")).unwrap();
    let agent = dev
        .dir
        .path()
        .join("data")
        .join(dev.ready["agents"][0]["name"].as_str().unwrap());
    succeed(
        Command::new(KONTIKI)
            .args(["image", "import", "--name=kueue:1", "--data-dir"])
            .arg(agent)
            .arg(busybox_image(&dir)),
    );
    let values = "--values=".to_owned()
        + std::path::absolute("tests/kubernetes/clients/kueue-values.yaml")
            .unwrap()
            .to_str()
            .unwrap();
    let namespace = ["--namespace=kueue-system", "--create-namespace"];
    helm(
        &dev,
        "helm4",
        &[
            &["install", "kueue", &published("kueue-chart"), &values][..],
            &namespace,
        ]
        .concat(),
    );

    // Kueue has written its certificates. Any change to its pod refreshes the volume with them.
    let apply = || {
        kubectl.run(&[
            "annotate",
            "pods",
            "--all",
            namespace[0],
            "--overwrite",
            &format!("poke={}", rand::random::<u32>()),
        ]);
        text(
            &kubectl
                .command(&["apply", &manifest("kueue")])
                .output()
                .unwrap()
                .stderr,
        )
    };
    await_eq(apply, "");
    kubectl.await_field("job/small", ".status.succeeded", "1");
    assert_eq!(kubectl.field("job/large", ".spec.suspend"), "true");

    kubectl.await_field("clusterqueue/all", ".status.pendingWorkloads", "1");
    // Through Kueue's conversion webhook, and through its aggregated API.
    succeed(&mut kubectl.command(&["get", "clusterqueues.v1beta1.kueue.x-k8s.io/all"]));
    kubectl.await_field(
        "apiservice/v1beta2.visibility.kueue.x-k8s.io",
        ".status.conditions[0].status",
        "True",
    );
    let pending = kubectl.run(&[
        "get",
        "--raw=/apis/visibility.kueue.x-k8s.io/v1beta2/clusterqueues/all/pendingworkloads",
    ]);
    assert!(pending.contains("job-large"), "{pending}");
    dev.stop();
}
