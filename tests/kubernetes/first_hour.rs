//! What a new user does first: starts machines, and runs commands without naming the cluster.
//!
//! xtask: slow, guard

use crate::support::dev::TIMEOUT;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{text, wait_for};

const SHORT: &str = "--duration=1s --warm-up=0s";

/// Keeps a command from finding other tests' development clusters in the shared temporary directory.
fn alone(line: &str) -> String {
    format!("TMPDIR=$HOME {line}")
}

#[track_caller]
fn refusal(machine: &Machine, line: &str) -> String {
    let output = machine.run(&alone(line));
    assert!(!output.status.success(), "{line}: {output:?}");
    text(&output.stderr)
}

#[test]
fn each_start_ends_with_a_block_and_the_benchmarks_find_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [first, second] =
        ["first", "second"].map(|name| Machine::boot(&mut network, dir.path(), name));

    first.spawn_up("kontiki up");
    let join = first.join_commands("up").swap_remove(0);
    let printed = first.printed("up");
    assert!(
        printed.starts_with("\nThe cluster is ready, with first as"),
        "{printed}"
    );

    second.spawn_up(&join);
    let block = wait_for("the block of the second machine", TIMEOUT, || {
        Some(second.printed("up")).filter(|printed| printed.contains("This machine is ready"))
    });
    assert!(
        block.contains(KUBECONFIG) && !block.contains("--token K1"),
        "{block}"
    );
    let log = first.logged("up");
    assert!(!log.contains("cannot connect"), "{log}");

    let servers =
        || first.kubectl("get nodes --selector node-role.kubernetes.io/server --output name");
    assert_eq!(servers(), "node/first\nnode/second\n");

    commands_find_the_local_server(&second);

    first.succeed("kontiki member remove second --yes");
    let ask = format!("kubectl --kubeconfig {KUBECONFIG} get nodes");
    wait_for("the API to serve again", TIMEOUT, || {
        first.run(&ask).status.success().then_some(())
    });
    assert_eq!(servers(), "node/first\n");
}

/// Without flags, commands reach the machine's server. With a bare address, they explain its TLS.
fn commands_find_the_local_server(machine: &Machine) {
    let measured = machine.succeed(&format!("kontiki bench put:1 {SHORT}"));
    assert!(
        measured.contains(", the server in /var/lib/kontiki/server"),
        "{measured}"
    );
    machine.succeed("kontiki snapshot save snapshot");

    for command in ["bench put:1", "bench failover", "snapshot save snapshot"] {
        let line = format!("kontiki {command} --endpoints 127.0.0.1:2379");
        let advice = refusal(machine, &line);
        assert!(
            advice.contains("speaks TLS") && advice.contains("etcdctl.env"),
            "{advice}"
        );
    }
}

#[test]
fn commands_find_a_development_cluster_or_say_that_there_is_none() {
    let dir = tempfile::tempdir().unwrap();
    let desk = Machine::boot(&mut Network::enter().unwrap(), dir.path(), "desk");

    for command in [
        "bench put:1",
        "bench failover",
        "snapshot save snapshot",
        "history",
    ] {
        let advice = refusal(&desk, &format!("kontiki {command}"));
        assert!(advice.contains("kontiki dev start"), "{advice}");
    }

    // A cluster in the foreground gives kubectl no context.
    desk.spawn("dev", &alone("kontiki dev --servers 1 --agents 0"));
    wait_for("the cluster", TIMEOUT, || {
        desk.printed("dev").contains("Try:").then_some(())
    });
    for command in [
        "bench failover --duration=2s",
        "snapshot save snapshot",
        "token list",
    ] {
        desk.succeed(&alone(&format!("kontiki {command}")));
    }

    let overview = desk.succeed(&alone(&format!("kontiki bench --runs=1 {SHORT}")));
    for expected in [
        "the development cluster",
        "Watch, 100 watchers",
        "Likely bottleneck of latency",
    ] {
        assert!(overview.contains(expected), "{overview}");
    }
    desk.stop("dev");
}
