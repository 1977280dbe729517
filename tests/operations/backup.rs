//! Backups, restores and the recovery from a lost quorum: `docs/guide/backup.md`.

use std::process::Command;

use serde_json::Value;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::store::{StoreCluster, kontiki_store};
use crate::support::{KONTIKI, succeed, text, wait_for};

const DATA_DIR: &str = "/var/lib/kontiki/server";

fn await_success(machine: &Machine, line: &str) {
    wait_for(line, TIMEOUT, || {
        machine.run(line).status.success().then_some(())
    });
}

fn start(server: &Machine, line: &str) {
    server.spawn("server", line);
    await_success(
        server,
        &format!("KUBECONFIG={KUBECONFIG} kubectl --request-timeout 5s get serviceaccount default"),
    );
}

#[track_caller]
fn refused(machine: &Machine, line: &str, reason: &str) {
    let output = machine.run(line);
    assert!(
        !output.status.success() && text(&output.stderr).contains(reason),
        "{line}: {output:?}"
    );
}

fn members(server: &Machine) -> usize {
    server
        .succeed(&format!(". {DATA_DIR}/etcdctl.env && etcdctl member list"))
        .lines()
        .count()
}

fn sleep_in_pod(server: &Machine, seconds: u32) {
    let overrides = r#"'{"spec":{"terminationGracePeriodSeconds":0}}'"#;
    let flags = format!("--image busybox --image-pull-policy Never --overrides {overrides}");
    server.kubectl(&format!("run sleep-{seconds} {flags} -- sleep {seconds}"));
}

fn sleeps(seconds: u32) -> String {
    format!("busybox ps -o args | grep -qx 'sleep {seconds}'")
}

#[test]
fn a_cluster_is_restored_in_place_and_elsewhere_and_recovers_its_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [first, second] =
        &["first", "second"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let passphrase = dir.path().join("passphrase");
    std::fs::write(&passphrase, "correct horse\n").unwrap();
    let encrypted = format!("--backup-passphrase-file {}", passphrase.display());

    let lines = first.create_cluster(&encrypted);
    first.spawn_agent(&format!(
        "{} --image busybox={}",
        lines[1],
        busybox_image(dir.path()).display()
    ));
    first.await_node("first");
    first.kubectl("create secret generic password --from-literal word=swordfish");
    first.succeed("kontiki backup save");
    let listed: Value =
        serde_json::from_str(&first.succeed("kontiki backup list -o json")).unwrap();
    assert_eq!(
        (&listed[0]["encrypted"], &listed[1]),
        (&Value::Bool(true), &Value::Null)
    );
    let copy = dir.path().join("copy").display().to_string();
    first.succeed(&format!("cp {} {copy}", listed[0]["location"]));

    the_agent_follows_a_restore_in_place(first);
    first.lose_pods();
    first.stop("server");

    refused(
        second,
        &format!("kontiki backup restore {copy}"),
        "--backup-passphrase-file",
    );
    second.succeed(&format!("kontiki backup restore {copy} {encrypted}"));
    start(second, "kontiki server");
    assert_eq!(
        second.kubectl("get secret password -o 'jsonpath={.data.word}' | base64 -d"),
        "swordfish"
    );

    a_leftover_flag_expels_nobody(second, first);
    first.kill("server");
    the_survivor_recovers(second);
}

fn the_agent_follows_a_restore_in_place(machine: &Machine) {
    sleep_in_pod(machine, 3001);
    await_success(machine, &sleeps(3001));
    refused(machine, "kontiki backup restore --yes", "is in use");
    machine.stop("server");
    refused(machine, "kontiki backup restore", "nothing was changed");
    machine.succeed(&format!(
        "kontiki backup restore --yes && test -d {DATA_DIR}/before-restore-*/member"
    ));
    start(machine, "kontiki server");
    sleep_in_pod(machine, 3002);
    await_success(machine, &format!("{} && ! {}", sleeps(3002), sleeps(3001)));
}

fn a_leftover_flag_expels_nobody(server: &Machine, joiner: &Machine) {
    server.stop("server");
    start(server, "kontiki server --force-new-cluster");
    let join = server
        .succeed("kontiki token create --role server 2>&1 | grep -o -- '--join .*' | head -n 1");
    joiner.succeed(&format!("rm -r {DATA_DIR}"));
    start(joiner, &format!("kontiki server {}", join.trim()));
    await_success(
        server,
        &format!(". {DATA_DIR}/etcdctl.env && test $(etcdctl member list | grep -c 'false$') = 2"),
    );
    server.stop("server");
    start(server, "kontiki server --force-new-cluster");
    assert_eq!(members(server), 2);
    server.kubectl("create configmap last-write");
}

fn the_survivor_recovers(server: &Machine) {
    refused(server, "kontiki recover --yes", "is in use");
    server.kill("server");
    let printed = server.succeed(&format!(
        "kontiki recover --yes && ls {DATA_DIR}/backups/recover-*"
    ));
    assert!(printed.contains("  first ("), "{printed}");
    assert!(
        server
            .succeed("kontiki recover")
            .contains("Nothing was changed")
    );
    start(server, "kontiki server");
    server.kubectl("delete configmap last-write");
    assert_eq!(members(server), 1);
}

#[test]
fn a_running_control_plane_follows_a_store_that_is_restored_without_a_bump() {
    let mut store = StoreCluster::single(&mut kontiki_store());
    let (_control, kubectl) = store.start_control(&[]);
    let dir = &store.path().to_owned();
    let endpoint = store.client_url(0);
    let kontiki = |line: &str| {
        let mut command = Command::new(KONTIKI);
        command.args(line.split(' ')).current_dir(dir);
        command
    };
    let await_pods = |count: usize| {
        wait_for(&format!("{count} pods"), TIMEOUT, || {
            let output = kubectl.line("get pods -o name").output().unwrap();
            (output.status.success() && text(&output.stdout).lines().count() == count).then_some(())
        });
    };

    succeed(&mut kubectl.line("create deployment web --image web"));
    await_pods(1);
    succeed(&mut kontiki(&format!(
        "snapshot save snapshot --endpoints {endpoint}"
    )));
    succeed(&mut kubectl.line("scale deployment web --replicas 5"));
    await_pods(5);

    store.kill(0);
    std::fs::remove_dir_all(store.data_dir(0)).unwrap();
    succeed(kontiki("snapshot restore snapshot").args(store.identity_flags(0)));
    store.start_member(0);
    await_pods(1);
    // Controllers that remembered the later Deployment would ignore this version of it.
    succeed(&mut kubectl.line("scale deployment web --replicas 2"));
    await_pods(2);

    let watch =
        succeed(&mut kubectl.line("get -v=8 --raw /api/v1/pods?watch=true&timeoutSeconds=1"));
    assert!(
        text(&watch.stderr)
            .to_lowercase()
            .contains(kontiki_rules::HISTORY_AGE_HEADER),
        "{watch:?}"
    );
    let watch = succeed(
        &mut kubectl
            .line("get --raw /api/v1/pods?watch=true&resourceVersion=1000000&timeoutSeconds=60"),
    );
    let event: Value = serde_json::from_slice(&watch.stdout).unwrap();
    assert_eq!(
        (&event["type"], &event["object"]["code"]),
        (&"ERROR".into(), &504.into())
    );
    assert_eq!(
        event["object"]["details"]["causes"][0]["reason"],
        "ResourceVersionTooLarge"
    );
}
