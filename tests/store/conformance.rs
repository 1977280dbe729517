//! Sends the same requests to etcd and to Kontiki, and compares the responses field by field.
//!
//! Cluster IDs, member IDs and Raft terms are excluded. Everything else must match: revisions,
//! counts, order, and the codes and messages of errors. Kontiki follows etcd 3.7, which the slow
//! tier builds. The quick tier compares with Debian's etcd 3.4, without the requests that it
//! handles differently.

mod call;
mod gateway;
mod random;
mod script;
mod watches;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::support::client;
use crate::support::store::StoreCluster;
use call::{Call, Server};

/// A single member of etcd and of Kontiki.
struct Pair {
    etcd: Server,
    kontiki: Server,
    is_3_4: bool,
    clusters: [StoreCluster; 2],
}

impl Pair {
    async fn start(etcd: PathBuf) -> Self {
        let of_etcd = StoreCluster::single(Command::new(etcd).arg("--log-level=error"));
        // etcd's default.
        let cluster = StoreCluster::start_with(1, &["--cors=*"]).await;
        let etcd = Server::new("etcd", &of_etcd.client_url(0));
        of_etcd.await_ready(0).await;
        let kontiki = Server::new("kontiki", &cluster.client_url(0));
        let is_3_4 = etcd.version().await.starts_with("3.4.");
        Self {
            etcd,
            kontiki,
            is_3_4,
            clusters: [of_etcd, cluster],
        }
    }

    /// Compares two responses; `step` is the position in the script.
    #[track_caller]
    fn compare(&self, step: &str, request: &str, etcd: &str, kontiki: &str) {
        assert_eq!(
            etcd, kontiki,
            "\n{step}: {request}\n   etcd: {etcd}\nkontiki: {kontiki}\n"
        );
    }

    async fn call(&self, step: &str, request: &Call) {
        // 3.7 may return the hash of a later revision, cached from a compaction.
        if !self.is_3_4 && matches!(request, Call::HashKv(_)) {
            return;
        }
        let etcd = self.etcd.answer(request).await;
        let kontiki = self.kontiki.answer(request).await;
        // For a transaction with several errors, 3.7 returns the first, but 3.4 those of puts
        // before those of ranges.
        let are_errors = [&etcd, &kontiki]
            .iter()
            .all(|answer| !answer.starts_with("TxnResponse"));
        if self.is_3_4 && matches!(request, Call::Txn(_)) && are_errors {
            return;
        }
        self.compare(step, &format!("{request:?}"), &etcd, &kontiki);
    }
}

/// The tests of one version. `$pair` is a future of a [`Pair`], or of `None` to skip. Further
/// tests may follow.
macro_rules! compare_with {
    ($version:ident, $pair:expr $(, $test:item)*) => {
        mod $version {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn scripted_requests_match() {
                let Some(pair) = $pair.await else { return };
                compare_scripted_requests(&pair).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn random_requests_match() {
                let Some(pair) = $pair.await else { return };
                compare_random_requests(&pair).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn watches_match() {
                let Some(pair) = $pair.await else { return };
                compare_watches(&pair).await;
            }

            $($test)*
        }
    };
}

compare_with!(etcd_3_4, with_pinned_etcd());
// xtask: slow, uses etcd-3.7
compare_with!(
    etcd_3_7,
    with_current_etcd(),
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn json_gateways_match() {
        if let Some(pair) = with_current_etcd().await {
            gateway::compare(&pair.clusters, seed());
        }
    }
);

async fn with_pinned_etcd() -> Option<Pair> {
    Some(Pair::start(client("etcd")).await)
}

async fn with_current_etcd() -> Option<Pair> {
    let Some(program) = std::env::var_os("KONTIKI_ETCD_3_7") else {
        println!("skipped: `cargo xtask test etcd_3_7` builds etcd 3.7 if Go is installed");
        return None;
    };

    let pair = Pair::start(program.into()).await;
    let version = pair.etcd.version().await;
    assert!(
        version.starts_with("3.7."),
        "KONTIKI_ETCD_3_7 is etcd {version}"
    );
    Some(pair)
}

async fn compare_scripted_requests(pair: &Pair) {
    for (number, request) in script::steps().iter().enumerate() {
        pair.call(&format!("step {number}"), request).await;
    }

    if !pair.is_3_4 {
        for (number, request) in script::steps_of_3_7().iter().enumerate() {
            pair.call(&format!("step {number} of 3.7"), request).await;
        }
    }
}

fn seed() -> u64 {
    let seed =
        std::env::var("KONTIKI_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().unwrap());
    println!("KONTIKI_SEED={seed}");
    seed
}

async fn compare_random_requests(pair: &Pair) {
    let seed = seed();
    let mut requests = random::Requests::new(seed);
    for number in 0..3000 {
        pair.call(
            &format!("KONTIKI_SEED={seed}, request {number}"),
            &requests.next(),
        )
        .await;
    }
}

async fn compare_watches(pair: &Pair) {
    let of_3_7 = if pair.is_3_4 {
        Vec::new()
    } else {
        watches::cases_of_3_7()
    };
    for case in watches::cases().into_iter().chain(of_3_7) {
        let etcd = watches::run(&pair.etcd, &case).await;
        let kontiki = watches::run(&pair.kontiki, &case).await;
        pair.compare(
            case.name,
            &format!("{:?}", case.requests),
            &etcd.join("\n"),
            &kontiki.join("\n"),
        );
    }
}

/// Deadline of each request.
const TIMEOUT: Duration = Duration::from_secs(10);
