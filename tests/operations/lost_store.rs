//! A server that has lost its store refuses to start, and each remedy that it names works.

use crate::support::dev::TIMEOUT;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{text, wait_for};

const DATA_DIR: &str = "/var/lib/kontiki/server";

#[track_caller]
fn assert_founds_no_cluster(machine: &Machine, command: &str) {
    let output = machine.run(&format!("timeout 60 {command}"));
    let said = text(&output.stderr);
    assert!(
        output.status.code() == Some(1) && said.contains("so it founds no new one"),
        "{said}"
    );
}

fn await_kubectl(server: &Machine, words: &str) {
    let line = format!("KUBECONFIG={KUBECONFIG} kubectl --request-timeout 5s {words}");
    wait_for(&line, TIMEOUT, || {
        server.run(&line).status.success().then_some(())
    });
}

#[test]
fn the_first_of_three_servers_founds_no_second_cluster_and_joins_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [first, second, third] =
        &["first", "second", "third"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let join = first.create_cluster("").swap_remove(0);
    second.spawn("server", &join);
    third.spawn("server", &join);
    first.await_status(0, |report| report["votersUp"] == 3);
    first.kubectl("create configmap before");

    // A share, which the reset must leave alone.
    first.succeed(&format!(
        "mkdir -p share {DATA_DIR}/backups && touch share/foreign && mount --bind share {DATA_DIR}/backups"
    ));
    first.succeed("kontiki backup save");
    first.kill("server");
    let asked = text(&first.run("kontiki backup restore 2>&1").stdout);
    assert!(
        asked.contains(&format!(
            "second at https://{}:2380: STILL RUNNING",
            second.address
        )),
        "{asked}"
    );

    first.succeed(&format!("rm -r {DATA_DIR}/member"));
    assert_founds_no_cluster(first, "kontiki server");

    await_kubectl(second, "get configmap before");
    second.await_status(1, |report| report["hasQuorum"] == true);
    second.succeed("kontiki member remove first --yes");
    first.succeed("kontiki reset --server --yes");
    assert_eq!(first.succeed("ls share").lines().count(), 2);
    let join = second.succeed("kontiki token create --role server");
    first.spawn("server", join.trim());
    await_kubectl(first, "get configmap before");
}

#[test]
fn the_only_server_founds_no_empty_cluster_and_runs_on_without_its_agent() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machine = &Machine::boot(&mut network, dir.path(), "first");
    machine.spawn_up("kontiki up");
    await_kubectl(machine, "get node first");
    machine.kubectl("create configmap before");
    machine.succeed("kontiki backup save last.backup");

    // Only the agent's credentials are left.
    machine.stop("up");
    machine.succeed(&format!("rm -r {DATA_DIR}"));
    assert_founds_no_cluster(machine, "kontiki server");

    machine.succeed("kontiki backup restore last.backup");
    machine.spawn_up("kontiki up --resolv-conf $HOME/resolv.conf");
    let has_given_up_twice = || {
        machine
            .logged("up")
            .matches("the node-agent has ended")
            .count()
            >= 2
    };
    wait_for("the agent to fail", TIMEOUT, || {
        has_given_up_twice().then_some(())
    });
    await_kubectl(machine, "get configmap before");

    machine.succeed("touch resolv.conf");
    await_kubectl(machine, "get --raw /api/v1/nodes/first/proxy/healthz");

    // No command replaces what is not a regular file.
    machine.succeed("mkfifo pipe && ln -s /proc/self/fd/1 stdout");
    for save in [
        "backup save pipe --yes",
        "backup save stdout --yes >written",
        "snapshot save pipe",
    ] {
        let refusal = machine
            .run(&format!(". {DATA_DIR}/etcdctl.env && kontiki {save}"))
            .stderr;
        assert!(text(&refusal).contains("is not a regular file"), "{save}");
    }
    machine.succeed("kontiki kubeconfig --out stdout >written && grep -q 'kind: Config' written && test -L stdout");
    assert!(
        machine
            .succeed("kontiki kubeconfig --out pipe & cat pipe; test -p pipe")
            .contains("kind: Config")
    );
}
