//! A deleted local volume is kept for the undo of its claim, and for nobody else.

use std::path::Path;

use super::super::history::{run, words};
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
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

/// Runs `kontiki` as the administrator, and returns what it says, whether or not it succeeds.
fn as_admin(dev: &Dev, line: &str) -> String {
    run(dev.kubeconfig(), line).unwrap_or_else(|said| said)
}

/// `ann` administers the namespace `shop`. `eve` may only view it, and administers `default`.
#[test]
fn only_the_undo_of_its_own_claim_brings_a_deleted_volume_back() {
    let mut dev = Dev::start(1, 1);
    let kubectl = dev.kubectl();
    let shop = kubectl.with("--namespace=shop");
    kubectl.run(&words("create namespace shop"));
    for (namespace, role, user) in [
        (&kubectl, "admin", "eve"),
        (&shop, "admin", "ann"),
        (&shop, "view", "eve"),
    ] {
        let line = format!("create rolebinding {user} --clusterrole={role} --user={user}");
        namespace.run(&words(&line));
    }

    shop.file("apply", &application("db"));
    await_starts(&shop, "db", "x");
    let volume = shop.field("pvc/db", ".spec.volumeName");

    the_data_comes_back_with_its_namespace(&dev, &volume);

    shop.run(&words("delete deployment/db pvc/db"));
    await_no_volumes(&kubectl);
    another_user_gets_no_kept_volume(&dev, &volume);
    let remedy = a_new_claim_of_the_same_name_gets_no_kept_volume(&dev);

    // The owner needs no right to volumes or nodes.
    let line = format!("{} --yes", remedy.strip_prefix("kontiki ").unwrap());
    run(&dev.kubeconfig_of("ann"), &line).unwrap();
    shop.file("apply", &WRITER.replace("NAME", "db"));
    await_starts(&shop, "db", "xxx");
    assert_eq!(kubectl.field("pvc/db", ".status.phase"), "Pending");
    assert!(!as_admin(&dev, "status").contains("Kept volumes"));
    dev.stop();
}

fn the_data_comes_back_with_its_namespace(dev: &Dev, volume: &str) {
    let kubectl = dev.kubectl();
    kubectl.run(&words("delete namespace shop"));
    await_no_volumes(&kubectl);

    let status = as_admin(dev, "status");
    assert!(
        status.contains("shop/db") && status.contains("Kept volumes: 1,"),
        "{status}"
    );
    let said = as_admin(dev, &format!("undo pv/{volume} --yes"));
    assert!(said.contains("the undo of its claim"), "{said}");

    // Without the node, the claim would get an empty volume for good.
    dev.kill("node-1");
    let said = as_admin(dev, "undo namespace/shop --yes");
    assert!(said.contains("Try again once its node runs"), "{said}");
    assert!(!kubectl.succeeds(&words("get namespace shop")));

    dev.restart("node-1");
    wait_for("the node to answer", TIMEOUT, || {
        as_admin(dev, "status")
            .contains("Kept volumes")
            .then_some(())
    });
    let said = as_admin(dev, "undo namespace/shop --yes");
    assert!(said.contains("with the data that is there"), "{said}");
    await_starts(&kubectl.with("--namespace=shop"), "db", "xx");
    kubectl.await_field(
        &format!("pv/{volume}"),
        ".spec.persistentVolumeReclaimPolicy",
        "Delete",
    );
}

/// Neither a claim that names the volume gets it, nor a user who may not create the right claim.
fn another_user_gets_no_kept_volume(dev: &Dev, volume: &str) {
    let kubectl = dev.kubectl();
    let eve = dev.kubeconfig_of("eve");
    let forged = CLAIM
        .replace("NAME", "db")
        .replace("spec: {", &format!("spec: {{volumeName: {volume}, "));
    kubectl.file("apply", &forged);
    kubectl.run(&words("delete pvc/db"));

    let said = run(&eve, "undo pvc/db --yes").unwrap();
    let refusal = run(&eve, "undo -n shop pvc/db --yes").unwrap_err();

    assert!(said.contains("It stays Pending"), "{said}");
    assert!(refusal.contains("cannot create"), "{refusal}");
    assert_eq!(kubectl.field("pv", ".items[*].metadata.name"), "");
}

/// The new claim's own volume is not kept. Returns the command that the refused undo recommends.
fn a_new_claim_of_the_same_name_gets_no_kept_volume(dev: &Dev) -> String {
    const ANNOTATE: &str = "annotate storageclass/local-path kontiki/keep-deleted";
    let kubectl = dev.kubectl();
    let shop = kubectl.with("--namespace=shop");

    kubectl.run(&words(&format!("{ANNOTATE}=false")));
    shop.file("apply", &application("db"));
    await_starts(&shop, "db", "x");
    let refusal = run(&dev.kubeconfig_of("ann"), "undo -n shop pvc/db --yes").unwrap_err();

    kubectl.run(&words(&format!("{ANNOTATE}-")));
    shop.run(&words("delete deployment/db pvc/db"));
    await_no_volumes(&kubectl);
    assert!(as_admin(dev, "status").contains("Kept volumes: 1,"));

    refusal.split('`').nth(1).expect(&refusal).to_owned()
}

const VOLUMES: &str = "/var/lib/kontiki/node-agent/volumes";

/// A cluster of one machine that must keep 100 MiB free, with a disk of 600 MiB at `mount_point`.
fn with_small_disk(network: &mut Network, dir: &Path, mount_point: &str) -> Machine {
    let machine = Machine::boot(network, dir, "only");
    machine.succeed(&format!(
        "mkdir -p {mount_point} && mount -t tmpfs -o size=600m,mode=700 disk {mount_point}"
    ));
    let image = busybox_image(dir);
    let flags = "--eviction-hard 'nodefs.available<100Mi' --image-gc-high-threshold 100";
    let agent = machine.create_cluster("").swap_remove(1);
    machine.spawn_agent_with_thresholds(
        &format!("{agent} --image busybox={}", image.display()),
        flags,
    );
    machine.await_node("only");
    machine
}

#[test]
fn a_claim_that_fills_the_disk_of_the_volumes_costs_only_its_own_pod() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = with_small_disk(&mut network, dir.path(), VOLUMES);
    let await_listing = |what: &str, is_done: fn(&str) -> bool| {
        wait_for(what, TIMEOUT, || {
            is_done(&machine.succeed("kontiki volume list")).then_some(())
        });
    };

    let large = application("gone").replace("1Mi", "100Mi");
    machine.apply(&(large + &application("stays") + &application("greedy")));
    machine.kubectl("wait --for=condition=Available --timeout=60s deployment --all");
    machine.kubectl("exec deployment/gone -- dd if=/dev/zero of=/data/large bs=1M count=60");
    machine.kubectl("delete deployment/gone pvc/gone");
    await_listing("the kept volume", |list| list.contains("after deletion"));

    // The pod may be evicted before it has finished.
    machine.run(&format!(
        "KUBECONFIG={KUBECONFIG} kubectl exec deployment/greedy -- dd if=/dev/zero of=/data/large bs=1M count=510"
    ));
    wait_for("the eviction", TIMEOUT, || {
        let messages = machine.kubectl("get pods -o 'jsonpath={.items[*].status.message}'");
        messages.contains("default/greedy has more").then_some(())
    });
    machine.kubectl("wait --for=condition=DiskPressure --timeout=60s node/only");

    // This ends the shortage, so all that anybody had to pay is paid.
    machine.kubectl("delete deployment/greedy pvc/greedy");
    await_listing("its volume to go", |list| !list.contains("default/greedy"));
    assert!(
        machine
            .succeed("kontiki volume list")
            .contains("default/gone")
    );
    assert_eq!(
        machine.kubectl("exec deployment/stays -- cat /data/starts"),
        "x"
    );
}

#[test]
fn a_kept_volume_goes_before_a_pod_is_evicted() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = with_small_disk(&mut network, dir.path(), "/var/lib/kontiki");

    machine.apply(&(application("gone").replace("1Mi", "100Mi") + &application("stays")));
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
        plan.contains("of the claim default/stays, WHICH IS IN USE")
            && plan.contains("former claim default/gone, which is kept"),
        "{plan}"
    );

    // This leaves 80 MiB.
    let free = format!("$(df -m --output=avail {VOLUMES} | tail -1)");
    machine.succeed(&format!(
        "fallocate -l $(({free} - 80))M /var/lib/kontiki/filler"
    ));
    await_kept(false);
    wait_for("status to report the early deletion", TIMEOUT, || {
        let status = text(&machine.run("kontiki status").stdout);
        status.contains("has deleted the kept volume").then_some(())
    });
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
