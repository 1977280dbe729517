//! `kontiki bench` does no harm to a cluster: it asks, keeps within the quota, and cleans up.

use std::fs::File;
use std::io::Write as _;
use std::process::{Child, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use super::run::{await_keys, command, keys, run_on};
use crate::support::dev::TIMEOUT;
use crate::support::store::{StoreCluster, etcd, kontiki_store};
use crate::support::{text, wait_for};

const QUOTA_BYTES: u64 = 32 << 20;

fn revision(cluster: &StoreCluster) -> u64 {
    let found = cluster.etcdctl(&[0]).json(&["get", "nothing"]);
    found["header"]["revision"].as_u64().unwrap()
}

fn exited(mut child: Child) -> ExitStatus {
    wait_for("the benchmark to exit", TIMEOUT, || {
        child.try_wait().unwrap()
    })
}

/// Starts a run whose reader has left.
fn start_unread(cluster: &StoreCluster, line: &str) -> Child {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);

    let mut command = command(&format!("{line} --endpoints={}", cluster.endpoints()));
    command.stdout(writer.try_clone().unwrap()).stderr(writer);
    command.spawn().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_pipe_changes_neither_the_clean_up_nor_the_verdict() {
    let cluster = StoreCluster::start(1).await;

    let missed = start_unread(
        &cluster,
        "put:4 put:1 --duration=300ms --threshold=*/rate<0",
    );
    assert_eq!(exited(missed).code(), Some(3));
    assert_eq!(keys(&cluster, 0), 0);

    let interrupted = start_unread(&cluster, "put:4 --duration=10m");
    await_keys(&cluster, 0);
    kill_process(Pid::from_child(&interrupted), Signal::INT).unwrap();
    assert_eq!(exited(interrupted).code(), Some(1));
    assert_eq!(keys(&cluster, 0), 0);
}

/// Runs on a terminal with this input. Returns whether the benchmark has asked, and has written.
fn on_terminal(cluster: &StoreCluster, flags: &str, typed: &str) -> [bool; 2] {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&master).unwrap();
    unlockpt(&master).unwrap();
    let name = ptsname(&master, Vec::new()).unwrap().into_string().unwrap();
    let terminal = || File::options().read(true).write(true).open(&name).unwrap();

    let before = revision(cluster);
    let child = command(&format!("put:1 --duration=100ms {flags}"))
        .env("ETCDCTL_ENDPOINTS", cluster.endpoints())
        .stdin(terminal())
        .stdout(Stdio::null())
        .stderr(terminal())
        .spawn()
        .unwrap();
    let mut master = File::from(master);
    master.write_all(typed.as_bytes()).unwrap();
    let status = exited(child);

    // The read ends with an error once the terminal has no other user.
    let mut shown = Vec::new();
    let _ = std::io::copy(&mut master, &mut shown);
    let has_written = revision(cluster) > before;
    assert_eq!(status.success(), has_written, "{}", text(&shown));
    [
        text(&shown).contains("which ETCDCTL_ENDPOINTS names"),
        has_written,
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_terminal_is_asked_before_a_cluster_that_no_flag_names_is_loaded() {
    const END_OF_INPUT: &str = "\x04";
    let cluster = StoreCluster::start(1).await;
    let named = format!("--endpoints={}", cluster.endpoints());

    for (flags, typed, expected) in [
        ("", "\n", [true, false]),
        ("", END_OF_INPUT, [true, false]),
        ("", "y\n", [true, true]),
        ("--yes", "\n", [false, true]),
        (&named, "\n", [false, true]),
    ] {
        assert_eq!(
            on_terminal(&cluster, flags, typed),
            expected,
            "{flags} {typed:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_load_fills_the_quota() {
    for mut program in [kontiki_store(), etcd()] {
        let cluster =
            StoreCluster::single(program.arg(format!("--quota-backend-bytes={QUOTA_BYTES}")));
        cluster.await_ready(0).await;

        for load in [
            "fill",
            "range-100k",
            "put:64 --value-size=600000",
            "txn:8 --value-size=100000",
            "sweep --rate=500 --value-size=100000",
            "watch-resume --value-size=100000",
            "watch-fan-out:1 --value-size=100000",
            "watch-slow:1 --value-size=100000",
            "mixed --value-size=10000",
        ] {
            let run = run_on(&cluster, &format!("{load} --duration=1m")).exited_with(1);

            run.assert_shown("beyond 80 % of its quota of 33.6 MB");
            assert_eq!(keys(&cluster, 0), 0, "{load}");
        }

        let etcdctl = cluster.etcdctl(&[0]);
        assert_eq!(etcdctl.run(&["alarm", "list"]).trim(), "");
        let size = etcdctl.json(&["endpoint", "status"])[0]["Status"]["dbSize"].as_u64();
        assert!(
            (QUOTA_BYTES / 4..QUOTA_BYTES * 9 / 10).contains(&size.unwrap()),
            "{size:?}"
        );
    }
}
