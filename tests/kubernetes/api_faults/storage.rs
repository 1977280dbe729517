//! Three API servers in this process share a store, each through a [`Link`] that fails.
//!
//! The store is Kontiki's, or the pinned etcd, which reports progress too early on a resumed watch.
//!
//! It runs alone, because a starved round does not finish its paged lists between its faults.
//!
//! xtask: slow, guard, alone

use std::process::Command;
use std::time::{Duration, Instant};

use kontiki_control::limits::STORE_DEADLINE;
use kontiki_control::server::{ControlConfig, ControlPlane, Running};
use kontiki_control::storage::Storage;
use kontiki_eventually::eventually;
use kube::config::{KubeConfigOptions, Kubeconfig};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::time::sleep;

use super::link::{Faults, Link, Outage};
use super::tally::Tally;
use super::{ROUND_TIME_MAX, SERVERS, milliseconds, rounds, start_load, verify};
use crate::support::store::{StoreCluster, etcd, kontiki_store};

/// Every fourth round has an outage that outlasts a server's patience with its store.
const LONG_OUTAGE_PERIOD: u64 = 4;
const LONG_OUTAGE: Duration = STORE_DEADLINE.saturating_add(Duration::from_secs(2));

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_api_keeps_its_guarantees_while_its_connections_to_the_store_fail() {
    rounds(async |seed| round(seed, kontiki_store()).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_api_keeps_its_guarantees_while_its_connections_to_etcd_fail() {
    rounds(async |seed| round(seed, etcd()).await).await;
}

async fn round(seed: u64, store: Command) {
    let mut random = StdRng::seed_from_u64(seed);
    let faults = Faults::new(random.random());
    let store = start_store(store).await;
    let (_leader, leadership) = watch::channel(false);

    let mut links = Vec::new();
    let mut servers = Vec::new();
    let mut configs = Vec::new();
    for index in 0..SERVERS {
        let link = Link::new(store.channel(0), &faults);
        let directory = store.path().join(format!("server-{index}"));
        let mut config = ControlConfig::new(([127, 0, 0, 1], 0).into(), directory);
        config.run_controllers = false;

        let server = ControlPlane::start(config, Storage::new(link.clone()), leadership.clone());
        let server = server.await.unwrap();
        configs.push(client_config(&server).await);
        servers.push(server);
        links.push(link);
    }

    let mut load = start_load(configs, seed).await;
    let start = Instant::now();
    faults.start(random.random_range(0.05..0.25));
    let mut script = Script {
        storage: Storage::over(store.channel(0)),
        links,
        random,
    };

    if seed % LONG_OUTAGE_PERIOD == LONG_OUTAGE_PERIOD - 1 {
        script.long_outage().await;
    }
    let shortfall = loop {
        script.short_outages().await;
        let shortfall = load
            .inspect(Tally::of)
            .shortfall()
            .or_else(|| faults.shortfall());
        if shortfall.is_none() || start.elapsed() > ROUND_TIME_MAX {
            break shortfall;
        }
    };

    // A late commit after the end of the history would go unjudged.
    faults.stop();
    load.stop_sending().await;
    faults.await_deliveries().await;

    println!("faults: {faults}");
    println!("history: {}", verify(load).await);
    assert_eq!(shortfall, None, "the round has exercised too little");

    for server in servers {
        server.shutdown().await;
    }
}

async fn start_store(mut command: Command) -> StoreCluster {
    let store = StoreCluster::single(command.args(["--unsafe-no-fsync", "--log-level=error"]));
    store.await_ready(0).await;
    store
}

/// Waits until the server knows the namespace of the load.
async fn client_config(server: &Running) -> kube::Config {
    let url = format!("https://{}", server.address());
    let file = Kubeconfig::from_yaml(&server.admin_kubeconfig(&[url]).unwrap()).unwrap();
    let config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default())
        .await
        .unwrap();

    let client = kube::Client::try_from(config.clone()).unwrap();
    eventually("the cluster has its namespace", async || {
        let get = http::Request::get("/api/v1/namespaces/default");
        let answer = client.request_text(get.body(Vec::new()).unwrap()).await;
        answer.is_ok()
    })
    .await;
    config
}

/// Cuts servers off from the store, one at a time.
struct Script {
    /// A client without faults.
    storage: Storage,
    links: Vec<Link>,
    random: StdRng,
}

impl Script {
    /// An outage of each kind, each followed by a reset, and then a compaction.
    async fn short_outages(&mut self) {
        for outage in Outage::ALL {
            let duration = milliseconds(&mut self.random, 200..1000);
            self.cut_any(outage, duration).await;

            let duration = milliseconds(&mut self.random, 1..200);
            self.cut_any(Outage::Refused, duration).await;
        }
        self.miss_a_compaction().await;
    }

    async fn long_outage(&mut self) {
        let outage = *Outage::ALL.choose(&mut self.random).unwrap();
        self.cut_any(outage, LONG_OUTAGE).await;
    }

    async fn cut_any(&mut self, outage: Outage, duration: Duration) {
        sleep(milliseconds(&mut self.random, 100..400)).await;

        let link = self.links.choose(&mut self.random).unwrap();
        link.cut(outage);
        sleep(duration).await;
        link.mend();
    }

    /// Makes the first server's cache list again, which ends its window. The other servers keep
    /// theirs, because the checker needs watches that resume.
    async fn miss_a_compaction(&mut self) {
        self.links[0].cut(Outage::Refused);
        sleep(milliseconds(&mut self.random, 100..300)).await;

        let revision = self.storage.revision().await.unwrap();
        sleep(milliseconds(&mut self.random, 500..700)).await;
        self.storage.compact(revision).await.unwrap();
        self.links[0].mend();
    }
}
