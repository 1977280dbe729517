//! The Kubernetes API under seeded faults, judged by the checker of `kontiki_history::kubernetes`.
//! docs/design/verify.md says what it judges.
//!
//! Each round has a seed, which `KONTIKI_SEED` makes the first one. With `KONTIKI_MINUTES`, rounds
//! follow each other for that long. A seed repeats the outages, the rates of faults and the mix of
//! requests, but not their timing.

mod link;
mod servers;
mod storage;

use std::ops::Range;
use std::time::{Duration, Instant};

use rand::Rng as _;
use rand::rngs::StdRng;

const SERVERS: usize = 3;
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

fn milliseconds(random: &mut StdRng, range: Range<u64>) -> Duration {
    Duration::from_millis(random.random_range(range))
}
