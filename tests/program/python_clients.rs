//! Python clients of etcd over gRPC and the JSON gateway: all of their commands, against each of
//! three members. And the official client of Kubernetes against a whole cluster.
//!
//! xtask: slow, uses python-clients

use std::path::Path;
use std::process::Command;

use crate::support::dev::Dev;
use crate::support::store::StoreCluster;
use crate::support::{succeed, text};

/// A command that runs a script of `tests/program/python_clients`.
fn python(script: &str) -> Command {
    let python = std::env::var_os("KONTIKI_PYTHON").expect(
        "KONTIKI_PYTHON is not set; `cargo xtask test python` installs the clients and sets it",
    );
    let mut command = Command::new(python);
    command
        .arg("-B")
        .arg(Path::new("tests/program/python_clients").join(script));
    command
}

async fn run(script: &str) {
    let cluster = StoreCluster::start(3).await;
    for member in 0..cluster.len() {
        let url = cluster.client_url(member);
        let (host, port) = url
            .strip_prefix("http://")
            .unwrap()
            .split_once(':')
            .unwrap();
        let output = succeed(python(script).args([host, port]));
        assert_eq!(text(&output.stderr), "", "unexpected warnings");
        assert!(
            text(&output.stdout).ends_with("maintenance\n"),
            "the script did not finish"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_over_grpc() {
    run("every_command_grpc.py").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_over_the_json_gateway() {
    run("every_command_gateway.py").await;
}

#[test]
fn the_kubernetes_client_uses_a_cluster() {
    let mut dev = Dev::start(1, 1);
    let output = succeed(python("cluster.py").arg(dev.kubeconfig()));
    assert_eq!(
        text(&output.stdout),
        "finished\n",
        "{}",
        text(&output.stderr)
    );
    dev.stop();
}
