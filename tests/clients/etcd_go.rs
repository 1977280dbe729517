//! etcd's Go client in its first and last releases of 3.4 to 3.7. The program is `etcd_go/main.go`.

use std::process::Command;

use crate::support::store::StoreCluster;
use crate::support::{succeed, text, variable};

async fn run(variable_name: &str) {
    let cluster = StoreCluster::start(3).await;
    for program in std::env::split_paths(&variable(variable_name)) {
        let output = succeed(Command::new(&program).arg(cluster.endpoints()));
        assert_eq!(
            text(&output.stdout),
            "finished\n",
            "{program:?}: {}",
            text(&output.stderr)
        );
    }
}

/// That release sends no valid `:authority`.
// xtask: slow, needs go, uses etcd-go-sample
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_3_5_0_uses_a_store() {
    run("KONTIKI_ETCD_GO_SAMPLE").await;
}

// xtask: on-request, needs go, uses etcd-go-all
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_release_uses_a_store() {
    run("KONTIKI_ETCD_GO").await;
}
