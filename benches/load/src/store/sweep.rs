//! The load `sweep`: write and watch latency at rising rates, and the highest rate that keeps a
//! p99.
//!
//! [`traffic`] runs one rate, [`findings`] judges the runs, and [`output`] shows them. Two servers
//! take turns at each rate.

mod findings;
mod output;
mod traffic;

use std::time::Duration;

use anyhow::{Context as _, Result};

use self::findings::{Run, Step};
pub(super) use self::findings::{Sweep, possible_figures};
use crate::progress::Progress;
use crate::servers::Servers;
use crate::tally::Plan;

pub(super) const DURATION: Duration = Duration::from_secs(3);
pub(super) const WARM_UP: Duration = Duration::from_millis(500);
pub(super) const P99_MAX: Duration = Duration::from_millis(50);
/// The lowest of these still gives a p99 its samples.
const RATES: [u32; 10] = [
    250, 500, 1000, 2000, 4000, 8000, 16_000, 32_000, 64_000, 128_000,
];

/// What to sweep.
pub(super) struct Course {
    /// The rates that the user has given. Without any, the sweep climbs until a server gives out.
    pub given_rates: Vec<u32>,
    pub p99_max: Duration,
    pub runs: u32,
    /// The plan of each run, except for its rate.
    pub plan: Plan,
}

/// Returns the rates that a sweep may try, in ascending order.
pub(super) fn rates(given: &[u32]) -> Vec<u32> {
    let mut rates = if given.is_empty() { &RATES[..] } else { given }.to_vec();
    rates.sort_unstable();
    rates.dedup();
    rates
}

/// Adds each step to `sweep` as it ends, so that a failure keeps the earlier ones.
pub(super) async fn run(course: &Course, servers: &Servers, sweep: &mut Sweep) -> Result<()> {
    let progress = Progress::new();
    for rate in rates(&course.given_rates) {
        let goes_on = |name| !course.given_rates.is_empty() || !sweep.has_given_out(name);
        let mut turns: Vec<_> = servers
            .iter()
            .filter(|server| goes_on(server.name()))
            .map(|server| (server, Vec::<Run>::new()))
            .collect();

        for round in 0..course.runs {
            for (server, runs) in &mut turns {
                let name = server.name();
                progress.show(&format!(
                    "sweep: {rate}/s, round {} of {}, {name}",
                    round + 1,
                    course.runs
                ));

                let run = traffic::run(server, course, rate, round).await;
                progress.end();
                runs.push(
                    run.with_context(|| format!("sweep at {rate}/s on {}", server.description()))?,
                );
            }
            turns.reverse();
        }

        // An odd number of rounds leaves the servers reversed.
        if course.runs % 2 == 1 {
            turns.reverse();
        }
        for (server, runs) in turns {
            sweep.add(Step::of(server.name(), rate, runs, course));
        }
    }
    Ok(())
}
