//! What `kontiki bench` says about members that are missing, and about writes that are lost.

use std::os::unix::fs::PermissionsExt as _;

use rustix::process::Signal;

use super::run::{Running, await_keys, command, run, run_on};
use crate::support::KONTIKI;
use crate::support::store::StoreCluster;

const SHORT: &str = "put:4 get:1 --duration=300ms";

/// Its endpoint is the first, which a search in turn would wait for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_member_is_named_once_and_left_out() {
    let mut cluster = StoreCluster::start(3).await;
    let healthy = run_on(&cluster, "put:4 --duration=300ms");
    assert!(!healthy.text.contains("no answer"), "{}", healthy.text);

    cluster.process(0).signal(Signal::STOP);
    let run = run_on(&cluster, SHORT).exited_with(0);

    run.assert_warned(
        "no answer from m0, which the run leaves out; the figures are of 2 of 3 members",
    );
    assert_eq!(run.text.matches("m0").count(), 1, "{}", run.text);
    let used = run.json["servers"][0]["endpoints"].to_string();
    assert!(!used.contains(&cluster.client_url(0)), "{used}");
}

/// On a server, the benchmark knows only the local member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_an_endpoint_is_missed_by_its_peers() {
    let mut cluster = StoreCluster::start(3).await;
    let leader = cluster.leader().await;
    let line = format!(
        "put:1 --duration=100ms --endpoints={}",
        cluster.client_url((leader + 1) % 3)
    );
    let healthy = run(&line);
    assert!(!healthy.text.contains("no answer"), "{}", healthy.text);

    let frozen = (leader + 2) % 3;
    cluster.process(frozen).signal(Signal::STOP);

    run(&line).assert_warned(&format!("no answer from m{frozen},"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_dies_during_the_run_is_named_and_its_errors_fail_the_run() {
    let mut cluster = StoreCluster::start(3).await;
    let leader = cluster.leader().await;
    let line = format!("put:6 --duration=5s --endpoints={}", cluster.endpoints());
    let running = Running::start(&mut command(&line));

    await_keys(&cluster, leader);
    let victim = (leader + 1) % 3;
    cluster.kill(victim);
    let run = running.finish().exited_with(1);

    run.assert_warned(&format!("m{victim} stopped answering during the run"));
    run.assert_shown("1 of 1 runs had errors");
    assert_eq!(run.json["passed"], false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_a_quorum_is_refused_before_any_load() {
    let mut cluster = StoreCluster::start(3).await;
    cluster.kill(0);
    cluster.process(1).signal(Signal::STOP);

    let run = run_on(&cluster, SHORT).exited_with(1);

    run.assert_printed("has no quorum");
    run.assert_printed("of its 3 members, the benchmark has reached m2");
    assert!(!run.text.contains("put:4"), "{}", run.text);
}

#[test]
fn a_program_that_exits_is_not_waited_for() {
    let run = run("put:1 --etcd-bin=/bin/false").exited_with(1);

    run.assert_printed("/bin/false has exited");
}

/// Each member of this "etcd" is a cluster of its own, so none has the writes of another.
#[test]
fn writes_that_a_failure_loses_fail_the_run() {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("split-brain");
    let script = format!(
        "#!/bin/sh\n\
         for word; do\n\
           shift\n\
           case $flag in\n\
             --name) name=$word;;\n\
             --initial-advertise-peer-urls) url=$word;;\n\
             --initial-cluster) word=$name=$url;;\n\
           esac\n\
           flag=$word\n\
           set -- \"$@\" \"$word\"\n\
         done\n\
         exec '{KONTIKI}' store \"$@\"\n"
    );
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();

    let run = run(&format!(
        "leader-kill --trials=1 --etcd-bin={}",
        program.display()
    ))
    .exited_with(1);

    run.assert_shown("1 trials lost writes");
    assert_eq!(
        run.entry("/failovers", "server", "kontiki")["lost_writes"],
        0
    );
    assert_ne!(run.entry("/failovers", "server", "etcd")["lost_writes"], 0);
}
