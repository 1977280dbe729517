//! `kontiki volume move`, and who may use it. The drill tests interrupted moves.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::super::history::{run, words};
use super::kept::{application, await_starts};
use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{succeed, wait_for};

const FILL: &str = "cd /data && mkdir d && dd if=/dev/urandom of=d/file bs=1M count=8 seek=1000 2>&1 && \
                    chown 12:34 d/file && chmod 4750 d/file && ln d/file same && ln -s /etc outside && mkfifo fifo";
const LIST: &str = "cd /data && stat -c '%N %f %u %g %h %Y' . d d/file same outside fifo && \
                    dd if=same bs=1M skip=999 2>/dev/null | md5sum";

/// Unmounts when it is dropped.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH);
    }
}

#[test]
fn an_administrator_moves_a_volume_and_a_failure_leaves_it_in_use() {
    let mut dev = Dev::start(1, 2);
    let kubectl = dev.kubectl();
    let admin = dev.kubeconfig();
    let in_pod = |script: &str| kubectl.run(&["exec", "deployment/db", "--", "sh", "-c", script]);
    let node = || kubectl.field("pods", ".items[*].spec.nodeName");
    let directory = || PathBuf::from(kubectl.field("pv", ".items[0].spec.local.path"));

    kubectl.file("apply", &application("db"));
    await_starts(&kubectl, "db", "x");
    in_pod(&format!("{FILL} && mkdir mounted"));
    let files = in_pod(LIST);
    let source = node();
    let old = directory();
    let nodes = kubectl.field("nodes", ".items[*].metadata.name");
    let target = nodes.split(' ').find(|name| *name != source).unwrap();
    let line = format!("volume move db --to {target} --yes");

    let export = format!(
        "/api/v1/nodes/{source}/proxy/volumes/{}/export",
        old.file_name().unwrap().display()
    );
    only_a_cluster_administrator_may_copy(&dev, &line, &export, target);
    let busy = kubectl.refused(&["create", "--raw", &export, "-f", "/dev/null"]);
    assert!(busy.contains("conflict"), "{busy}");

    // Outside of a move, a volume's place stays immutable.
    let volume = format!("pv/{}", kubectl.field("pvc/db", ".spec.volumeName"));
    let elsewhere = r#"-p={"spec":{"local":{"path":"/etc"}}}"#;
    let refusal = kubectl.refused(&["patch", &volume, elsewhere]);
    assert!(refusal.contains("immutable"), "{refusal}");
    a_patcher_cannot_begin_a_move(&dev, &volume);
    a_node_that_cannot_run_the_pod_is_refused(&dev, &line, target);
    await_starts(&kubectl, "db", "x");

    // A mount point in the volume fails the copy.
    let mounted = Mounted(old.join("mounted"));
    succeed(
        Command::new("mount")
            .args(["-t", "tmpfs", "none"])
            .arg(&mounted.0),
    );
    let failure = run(admin, &line).unwrap_err();
    assert!(
        failure.contains("has not moved") && failure.contains("mounted: it is a mount point"),
        "{failure}"
    );
    await_starts(&kubectl, "db", "xx");
    assert_eq!(node(), source);
    assert_eq!(directory(), old);
    drop(mounted);

    kubectl.run(&words(
        "create clusterrolebinding cat --clusterrole=cluster-admin --user=cat",
    ));
    kubectl.run(&words("create pdb db --selector=app=db --min-available=1"));
    let said = run(&dev.kubeconfig_of("cat"), &line).unwrap();
    for expected in [
        "BREAK THE DISRUPTION BUDGET db",
        "Copied and verified",
        "runs.",
    ] {
        assert!(said.contains(expected), "{said}");
    }
    await_starts(&kubectl, "db", "xxx");
    assert_eq!(node(), target);
    assert_eq!(in_pod(LIST), files);
    assert!(directory().join("same").metadata().unwrap().blocks() < 20_000);
    assert!(!old.exists());

    let status = run(admin, "status").unwrap_or_else(|said| said);
    assert!(
        status.contains(&format!("LOCAL CLAIMS\n{target}  default/db\n")),
        "{status}"
    );
    assert!(!run(admin, &line).unwrap().contains("Stopping"));

    the_old_copy_is_the_last_while_the_new_one_is_missing(&dev, &directory());

    // The undo finds the volume at its new place.
    kubectl.run(&words("delete deployment/db pvc/db"));
    run(admin, "undo pvc/db --yes").unwrap();
    run(admin, "undo deployment/db --yes").unwrap();
    await_starts(&kubectl, "db", "xxxx");

    // Data that must be gone at once also goes from the node that the volume has left.
    assert!(run(admin, "volume list").unwrap().contains("after move"));
    kubectl.run(&words(
        "annotate storageclass/local-path kontiki/keep-deleted=false",
    ));
    kubectl.run(&words("delete deployment/db pvc/db"));
    wait_for("all copies to be deleted", TIMEOUT, || {
        let list = run(admin, "volume list").unwrap();
        list.contains("Found no local volumes").then_some(())
    });
    dev.stop();
}

fn the_old_copy_is_the_last_while_the_new_one_is_missing(dev: &Dev, new: &Path) {
    let await_state = |state: &str| {
        wait_for(state, TIMEOUT, || {
            let list = run(dev.kubeconfig(), "volume list").unwrap();
            list.contains(state).then_some(())
        });
    };
    let hidden = new.with_file_name("hidden");

    std::fs::rename(new, &hidden).unwrap();
    await_state("may be the last copy");
    std::fs::rename(&hidden, new).unwrap();
    await_state("after move");
}

/// CSI sidecars have this right.
fn a_patcher_cannot_begin_a_move(dev: &Dev, volume: &str) {
    let kubectl = dev.kubectl();
    kubectl.run(&words(
        "create clusterrole patch --verb=get,patch --resource=pv",
    ));
    kubectl.run(&words(
        "create clusterrolebinding dan --clusterrole=patch --user=dan",
    ));

    kubectl.run(&["--as=dan", "annotate", volume, "note=1"]);
    let refusal = kubectl.refused(&["--as=dan", "annotate", volume, "kontiki/move={}"]);
    assert!(refusal.contains("/kontiki/v1/volumes/copy"), "{refusal}");
}

fn a_node_that_cannot_run_the_pod_is_refused(dev: &Dev, line: &str, target: &str) {
    let kubectl = dev.kubectl();
    kubectl.run(&["taint", "node", target, "gpu:NoSchedule"]);
    let refusal = run(dev.kubeconfig(), line).unwrap_err();
    kubectl.run(&["taint", "node", target, "gpu-"]);

    assert!(
        refusal.contains("has the taint gpu") && !refusal.contains("Stopping"),
        "{refusal}"
    );
}

/// Tries the command `line` and the routes behind it as a namespace's administrator, as a reader of
/// everything, and as the node `target`.
fn only_a_cluster_administrator_may_copy(dev: &Dev, line: &str, export: &str, target: &str) {
    let kubectl = dev.kubectl();
    for grant in [
        "create rolebinding ann --clusterrole=admin --user=ann",
        "create clusterrole read --verb=get,list --resource=pv,pvc,pods,nodes,nodes/proxy",
        "create clusterrolebinding bob --clusterrole=read --user=bob",
    ] {
        kubectl.run(&words(grant));
    }

    for user in ["ann", "bob"] {
        let refusal = run(&dev.kubeconfig_of(user), line).unwrap_err();
        assert!(refusal.contains("forbidden"), "{user}: {refusal}");
    }

    let body = kubectl.manifest(r#"{"volume": "any"}"#);
    let body_path = body.path().to_str().unwrap();
    for (user, group) in [
        ("ann", "staff"),
        ("bob", "staff"),
        (&format!("system:node:{target}"), "system:nodes"),
    ] {
        let caller = kubectl
            .with(format!("--as={user}"))
            .with(format!("--as-group={group}"));
        for path in ["/kontiki/v1/volumes/copy", export] {
            let refusal = caller.refused(&["create", "--raw", path, "-f", body_path]);
            assert!(refusal.contains("Forbidden"), "{refusal}");
        }
    }
    assert!(!kubectl.succeeds(&["--as=bob", "get", "--raw", export]));
}
