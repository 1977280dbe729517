//! Three real servers, which reach their store members without gRPC, lose connections, packets and leaders.
//!
//! xtask: slow, needs nftables

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use super::tally::Tally;
use super::{ROUND_TIME_MAX, SERVERS, milliseconds, rounds, start_load, verify};
use crate::support::dev::Dev;
use crate::support::{succeed, text};

const RESETS_PER_KILL: usize = 20;
const KILLS_MIN: usize = 2;
/// Longer than a member waits for a proposal, so the writes in flight time out although committed.
const LOSS_TIME: Duration = Duration::from_secs(8);
const TABLE: &str = "api_faults";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_api_keeps_its_guarantees_while_members_lose_each_other() {
    rounds(round).await;
}

async fn round(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut dev = Dev::start(SERVERS, 0);
    let names: Vec<_> = (1..=SERVERS).map(|n| format!("server-{n}")).collect();

    let mut configs = Vec::new();
    for name in &names {
        configs.push(dev.client_config(Some(name)).await);
    }
    let load = start_load(configs, seed).await;

    let start = Instant::now();
    let mut resets = 0;
    let mut kills = 0;
    let shortfall = loop {
        for _ in 0..RESETS_PER_KILL {
            sleep(milliseconds(&mut random, 100..500)).await;
            resets += reset(peer_address(&dev, names.choose(&mut random).unwrap()));
        }

        let name = names.choose(&mut random).unwrap();
        let loss = InboundLoss::start(peer_address(&dev, name));
        sleep(LOSS_TIME).await;
        drop(loss);
        await_ready(&dev, name).await;

        let leader = dev.kill_leader();
        kills += 1;
        sleep(milliseconds(&mut random, 100..2000)).await;
        dev.restart(&leader);
        await_ready(&dev, &leader).await;

        let shortfall = load.inspect(Tally::of).shortfall();
        if (shortfall.is_none() && kills >= KILLS_MIN) || start.elapsed() > ROUND_TIME_MAX {
            break shortfall;
        }
    };

    println!(
        "faults: {resets} connections reset, {kills} losses of packets, {kills} leaders killed"
    );
    println!("history: {}", verify(load).await);
    assert_eq!(shortfall, None, "the round has exercised too little");
    assert!(resets > 0, "this kernel has reset no connection");
    dev.stop();
}

/// Resets the connections that the other members have opened to this address, and counts them.
fn reset(address: SocketAddr) -> usize {
    let mut ss = Command::new("ss");
    ss.args(["--kill", "--no-header", "--tcp", "state", "established"]);
    let killed = succeed(ss.args(["src", &address.to_string()]));
    text(&killed.stdout).lines().count()
}

/// Until it is dropped, packets to a member's peer port are lost. The member can still forward
/// writes, but does not learn that they are committed.
struct InboundLoss;

impl InboundLoss {
    fn start(address: SocketAddr) -> Self {
        let rule = format!(
            "ip daddr {} tcp dport {} drop",
            address.ip(),
            address.port()
        );
        let chain = format!("chain input {{ type filter hook input priority 0; {rule}; }}");
        succeed(Command::new("nft").arg(format!("table ip {TABLE} {{ {chain}; }}")));
        Self
    }
}

impl Drop for InboundLoss {
    fn drop(&mut self) {
        let delete = ["delete", "table", "ip", TABLE];
        let _ = Command::new("nft").args(delete).status();
    }
}

fn peer_address(dev: &Dev, name: &str) -> SocketAddr {
    let arguments = dev.process(name)["arguments"].as_array().unwrap();
    let mut words = arguments
        .iter()
        .flat_map(|it| it.as_str().unwrap().split('='));
    words.find(|word| *word == "--listen-peer-urls").unwrap();

    let (_, address) = words.next().unwrap().split_once("://").unwrap();
    address.parse().unwrap()
}

async fn await_ready(dev: &Dev, name: &str) {
    let client = dev.client(Some(name)).await;
    kontiki_eventually::eventually(&format!("{name} is ready"), async || {
        let get = http::Request::get("/readyz").body(Vec::new()).unwrap();
        client.request_text(get).await.is_ok()
    })
    .await;
}
