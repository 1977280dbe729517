//! The programs that increment a counter under a lock, and then watch it.

use std::fs;
use std::process::Command;

use crate::support::store::StoreCluster;
use crate::support::{Process, await_eq, variable};

// xtask: slow, needs go, uses go-example
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn go_waits_for_the_lock_and_watches() {
    check("KONTIKI_LOCK_GO").await;
}

// xtask: slow, uses rust-example
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rust_waits_for_the_lock_and_watches() {
    check("KONTIKI_LOCK_RUST").await;
}

async fn check(variable_name: &str) {
    let store = StoreCluster::start(1).await;
    let url = store.client_url(0);
    let etcdctl = store.etcdctl(&[0]);
    let contenders = || {
        let keys = etcdctl.run(&["get", "--prefix", "--keys-only", "/example/lock/"]);
        keys.split_whitespace().count().to_string()
    };

    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("output");
    let printed = || fs::read_to_string(&log).unwrap();

    // The oldest key below a lock's name holds it.
    etcdctl.run(&["put", "/example/lock/test", "held"]);
    let mut command = Command::new(variable(variable_name));
    let _program = Process::spawn("the example", command.arg(&url), &log);
    await_eq(contenders, "2");

    etcdctl.run(&["put", "/example/counter", "41"]);
    etcdctl.run(&["del", "/example/lock/test"]);
    await_eq(printed, "counter: 42\n");
    assert_eq!(contenders(), "0");

    etcdctl.run(&["put", "/example/counter", "50"]);
    await_eq(printed, "counter: 42\ncounter: 50\n");
}
