//! fabric8, the official Java client, and jetcd. The programs are in `java/`.
//!
//! xtask: slow, uses java-clients

use std::ffi::OsStr;
use std::process::Command;

use crate::support::dev::Dev;
use crate::support::store::StoreCluster;
use crate::support::{succeed, text, variable};

fn run(class: &str, name: &str, value: impl AsRef<OsStr>) {
    let home = variable("KONTIKI_JAVA").join(class);
    let mut java = Command::new("timeout");
    java.args([
        "240",
        "java",
        "-XX:TieredStopAtLevel=1",
        "-enableassertions",
        "--class-path",
    ]);
    java.arg(format!("{0}:{0}/*", home.display()))
        .arg(class)
        .env(name, value);

    let output = succeed(&mut java);
    assert_eq!(
        text(&output.stdout),
        "finished\n",
        "{}",
        text(&output.stderr)
    );
}

#[test]
fn fabric8_and_the_official_client_use_a_cluster() {
    let mut dev = Dev::start(1, 1);
    for class in ["Fabric8", "Official"] {
        run(class, "KUBECONFIG", dev.kubeconfig());
    }
    dev.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jetcd_uses_a_store() {
    let cluster = StoreCluster::start(3).await;
    run("Jetcd", "ENDPOINTS", cluster.endpoints());
}
