//! Releases of which one process is broken or hangs. Each is the real program, to which a preloaded
//! library gives its flaw.

use std::process::Command;

use super::{Site, assert_says, command, found, programs, refusal};
use crate::operations::health::{INGRESS, await_refusal};
use crate::support::machines::Machine;
use crate::support::{KONTIKI, succeed};

/// As in `flaw.c`.
const MARK_BYTES: usize = 32;

fn preload_flaws(machine: &mut Machine) {
    let source = machine.home().join("flaw.c");
    std::fs::write(&source, include_str!("flaw.c")).unwrap();

    let library = source.with_extension("so");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]);
    succeed(compiler.args([&library, &source]).arg("-ldl"));
    machine.preload = Some(library);
}

/// The upgrade must fail for `reason`, and leave a cluster that is healthy with the old program.
#[track_caller]
fn assert_fails_its_trial(flaw: &str, flags: &str, reason: &str) {
    let mut site = Site::boot(["first"]);
    preload_flaws(&mut site.machines[0]);
    let [first] = &site.machines;
    found(first, "first");
    let release = site.dir().join("release");
    programs::rebuild(KONTIKI.as_ref(), &release, &format!("{flaw:>MARK_BYTES$}"));

    let printed = refusal(first, &command(&release, flags));

    assert_says(&printed, reason);
    assert_says(&printed, "It runs the old program again");
    programs::assert_runs(first, &[], KONTIKI.as_ref());
    first.await_status(0, |report| report["nodes"][0]["checksParts"] == true);
}

#[test]
fn a_release_fails_whose_server_dies() {
    assert_fails_its_trial("server dies", "", "the new program has exited");
}

#[test]
fn a_release_fails_whose_server_hangs() {
    assert_fails_its_trial(
        "server hangs",
        "--timeout 20s",
        "server first does not answer",
    );
}

#[test]
fn a_release_fails_whose_agent_dies() {
    assert_fails_its_trial(
        "node-agent dies",
        "--timeout 20s",
        "node first does not answer",
    );
}

#[test]
fn a_release_fails_whose_agent_hangs() {
    assert_fails_its_trial(
        "node-agent hangs",
        "--timeout 20s",
        "node first does not answer",
    );
}

#[test]
fn a_release_fails_whose_shim_dies() {
    assert_fails_its_trial("shim dies", "", "the container runtime has failed");
}

#[test]
fn a_release_fails_whose_shim_hangs() {
    assert_fails_its_trial("shim hangs", "", "the container runtime has failed");
}

// xtask: guard
#[test]
fn a_release_fails_whose_data_plane_dies() {
    assert_fails_its_trial("data-plane dies", "", "the data plane has failed");
}

#[test]
fn a_release_fails_whose_data_plane_hangs() {
    assert_fails_its_trial(
        "data-plane hangs",
        "",
        "the data plane has failed: it has not answered",
    );
}

#[test]
fn a_node_whose_data_plane_cannot_start_says_so_and_leaves_its_clients_to_others() {
    let mut site = Site::boot(["first", "worker"]);
    preload_flaws(&mut site.machines[1]);
    let [first, worker] = &site.machines;
    worker.spawn_agent(&found(first, "first")[1]);
    first.await_node("worker");
    first.kubectl(INGRESS);
    await_refusal(worker, false);

    let release = site.dir().join("release");
    let mark = format!("{:>MARK_BYTES$}", "data-plane dies");
    programs::rebuild(KONTIKI.as_ref(), &release, &mark);
    worker.stop("agent");
    worker.install(&release);
    worker.spawn_agent("kontiki node-agent");

    first.await_status(1, |report| {
        let problems = report["problems"].to_string();
        problems.contains("on worker: the data plane has failed")
    });
    first.kubectl("wait --for condition=AgentDegraded node/worker");
    await_refusal(worker, true);

    worker.stop("agent");
    worker.install(KONTIKI.as_ref());
    worker.spawn_agent("kontiki node-agent");
    await_refusal(worker, false);
    first.await_status(0, |_| true);
}
