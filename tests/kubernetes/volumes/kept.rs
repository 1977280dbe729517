//! A deleted local volume is kept for the undo of its claim, and for nobody else.

use super::super::history::{run, words};
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::{Kubectl, text, wait_for};

const CLAIM: &str = "---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NAME}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";

/// This pod notes each of its starts in the claim of its name.
const WRITER: &str = "---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      terminationGracePeriodSeconds: 0
      volumes: [{name: data, persistentVolumeClaim: {claimName: NAME}}]
      containers:
      - name: c
        image: busybox
        imagePullPolicy: Never
        command: [sh, -c, 'echo -n x >> /data/starts; exec sleep 600']
        volumeMounts: [{name: data, mountPath: /data}]
";

pub(super) fn application(name: &str) -> String {
    [CLAIM, WRITER].concat().replace("NAME", name)
}

#[track_caller]
pub(super) fn await_starts(kubectl: &Kubectl, name: &str, expected: &str) {
    let line = format!("exec deployment/{name} -- cat /data/starts");
    wait_for(&format!("{name} to read {expected}"), TIMEOUT, || {
        (text(&kubectl.output(&words(&line)).stdout) == expected).then_some(())
    });
}

fn await_no_volumes(kubectl: &Kubectl) {
    wait_for("the volumes to be deleted", TIMEOUT, || {
        kubectl
            .field("pv", ".items[*].metadata.name")
            .is_empty()
            .then_some(())
    });
}

#[test]
fn only_the_undo_of_its_own_claim_brings_a_deleted_volume_back() {
    let mut dev = Dev::start(1, 1);
    let kubectl = dev.kubectl();
    let shop = kubectl.with("--namespace=shop");
    let admin = |line: &str| run(dev.kubeconfig(), line).unwrap_or_else(|said| said);
    let ann = dev.kubeconfig_of("ann");
    let eve = dev.kubeconfig_of("eve");

    kubectl.run(&words("create namespace shop"));
    kubectl.run(&words(
        "create rolebinding eve --clusterrole=admin --user=eve",
    ));
    shop.run(&words(
        "create rolebinding ann --clusterrole=admin --user=ann",
    ));
    shop.run(&words(
        "create rolebinding eve --clusterrole=view --user=eve",
    ));
    shop.file("apply", &application("db"));
    await_starts(&shop, "db", "x");
    let volume = shop.field("pvc/db", ".spec.volumeName");

    // The object goes, and the data comes back with the namespace.
    kubectl.run(&words("delete namespace shop"));
    await_no_volumes(&kubectl);
    let status = admin("status");
    assert!(
        status.contains("shop/db") && status.contains("Kept volumes: 1,"),
        "{status}"
    );
    assert!(admin(&format!("undo pv/{volume} --yes")).contains("the undo of its claim"));

    // Without the node, the claim would get an empty volume for good.
    dev.kill("node-1");
    assert!(admin("undo namespace/shop --yes").contains("Try again once its node runs"));
    assert!(!kubectl.succeeds(&words("get namespace shop")));
    dev.restart("node-1");
    wait_for("the node to answer", TIMEOUT, || {
        admin("status").contains("Kept volumes").then_some(())
    });
    assert!(admin("undo namespace/shop --yes").contains("with the data that is there"));
    await_starts(&shop, "db", "xx");
    kubectl.await_field(
        &format!("pv/{volume}"),
        ".spec.persistentVolumeReclaimPolicy",
        "Delete",
    );

    shop.run(&words("delete deployment/db pvc/db"));
    await_no_volumes(&kubectl);

    // Neither a claim that names the volume, nor a user who may not create the right one.
    let forged = CLAIM
        .replace("NAME", "db")
        .replace("spec: {", &format!("spec: {{volumeName: {volume}, "));
    kubectl.file("apply", &forged);
    kubectl.run(&words("delete pvc/db"));
    assert!(
        run(&eve, "undo pvc/db --yes")
            .unwrap()
            .contains("It stays Pending")
    );
    assert!(
        run(&eve, "undo -n shop pvc/db --yes")
            .unwrap_err()
            .contains("cannot create")
    );
    assert_eq!(kubectl.field("pv", ".items[*].metadata.name"), "");

    // Nor a new claim of the same name, whose own data must be gone at once.
    kubectl.run(&words(
        "annotate storageclass/local-path kontiki/keep-deleted=false",
    ));
    shop.file("apply", &application("db"));
    await_starts(&shop, "db", "x");
    let refusal = run(&ann, "undo -n shop pvc/db --yes").unwrap_err();
    let remedy = refusal.split('`').nth(1).expect(&refusal);
    kubectl.run(&words(
        "annotate storageclass/local-path kontiki/keep-deleted-",
    ));
    shop.run(&words("delete deployment/db pvc/db"));
    await_no_volumes(&kubectl);
    assert!(admin("status").contains("Kept volumes: 1,"));

    // The owner needs no right to volumes or nodes.
    run(
        &ann,
        &format!("{} --yes", remedy.strip_prefix("kontiki ").unwrap()),
    )
    .unwrap();
    shop.file("apply", &WRITER.replace("NAME", "db"));
    await_starts(&shop, "db", "xxx");
    assert_eq!(kubectl.field("pvc/db", ".status.phase"), "Pending");
    assert!(!admin("status").contains("Kept volumes"));
    dev.stop();
}

#[test]
fn a_kept_volume_goes_before_a_pod_is_evicted() {
    const VOLUMES: &str = "/var/lib/kontiki/node-agent/volumes";

    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = Machine::boot(&mut network, dir.path(), "only");
    machine.succeed("mkdir /var/lib/kontiki && mount -t tmpfs -o size=600m disk /var/lib/kontiki");
    let image = busybox_image(dir.path());
    let flags = "--eviction-hard 'nodefs.available<100Mi' --image-gc-high-threshold 100";
    let agent = machine.create_cluster("").swap_remove(1);
    machine.spawn_agent_with_thresholds(
        &format!("{agent} --image busybox={}", image.display()),
        flags,
    );
    machine.await_node("only");

    machine.apply(&(application("gone") + &application("stays")));
    machine
        .kubectl("wait --for=condition=Available --timeout=60s deployment/gone deployment/stays");
    machine.kubectl("exec deployment/gone -- dd if=/dev/zero of=/data/large bs=1M count=60");
    machine.kubectl("delete deployment/gone pvc/gone");
    let await_kept = |expected: bool| {
        wait_for("the kept volume to come or go", TIMEOUT, || {
            let names = machine.succeed(&format!("ls {VOLUMES}"));
            (names.contains(".kept-") == expected).then_some(())
        });
    };
    await_kept(true);
    let plan = text(&machine.run("kontiki reset").stdout);
    assert!(
        plan.contains("of the claim default/stays") && plan.contains("former claim default/gone"),
        "{plan}"
    );

    // This leaves 80 MiB.
    let free = format!("$(df -m --output=avail {VOLUMES} | tail -1)");
    machine.succeed(&format!(
        "fallocate -l $(({free} - 80))M /var/lib/kontiki/filler"
    ));
    await_kept(false);
    assert_eq!(
        machine.kubectl("exec deployment/stays -- cat /data/starts"),
        "x"
    );
    let log = machine.logged("agent");
    assert!(
        !log.contains("below --eviction-hard") && !log.contains("evicting a pod"),
        "{log}"
    );
}
