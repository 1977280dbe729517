//! The Kubernetes API under seeded faults, judged by the checker of `kontiki_history::kubernetes`.
//! docs/design/verify.md says what it judges.
//!
//! Each round has a seed, which `KONTIKI_SEED` makes the first one. With `KONTIKI_MINUTES`, rounds
//! follow each other for that long. A seed repeats the outages, the rates of faults and the mix of
//! requests, but not their timing.

mod link;
mod servers;
mod storage;
mod tally;

use std::ops::Range;
use std::time::{Duration, Instant};

use kontiki_bench::api_load::{ApiLoad, Settings, explain};
use kontiki_history::kubernetes::check;
use rand::RngExt as _;
use rand::rngs::StdRng;

use self::tally::Tally;

const SERVERS: usize = 3;
const CLIENTS: usize = 12;
/// A round goes on until it has exercised enough, and fails if that takes longer than this.
const ROUND_TIME_MAX: Duration = Duration::from_secs(90);

async fn rounds(round: impl AsyncFn(u64)) {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().unwrap());
    let duration = Duration::from_secs(60 * number("KONTIKI_MINUTES").unwrap_or(0));

    let start = Instant::now();
    for seed in number("KONTIKI_SEED").unwrap_or(0).. {
        println!("KONTIKI_SEED={seed}");
        round(seed).await;
        if start.elapsed() >= duration {
            break;
        }
    }
}

/// Clients that do not pause, in the namespace `default` of a new cluster.
async fn start_load(mut servers: Vec<kube::Config>, seed: u64) -> ApiLoad {
    for server in &mut servers {
        server.default_retry = false;
    }

    let settings = Settings {
        servers,
        namespace: "default".to_owned(),
        clients: CLIENTS,
        think_time: Duration::ZERO,
        seed,
    };
    ApiLoad::start(settings).await.unwrap()
}

/// Ends the history, and fails the test unless the checker accepts it.
async fn verify(mut load: ApiLoad) -> Tally {
    load.settle().await.unwrap();
    let history = load.stop().await;

    let violations = check(&history).unwrap_or_else(|gap| panic!("{gap}"));
    let tally = Tally::of(&history);
    let explained = explain(&history, &violations).into_iter();
    let lines: Vec<String> = explained.map(|(_, text)| text).collect();
    assert!(lines.is_empty(), "{tally}\n{}", lines.join("\n"));
    tally
}

fn milliseconds(random: &mut StdRng, range: Range<u64>) -> Duration {
    Duration::from_millis(random.random_range(range))
}
