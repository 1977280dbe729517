//! Answers "how fast is my cluster?" in half a minute, on one screen.
//!
//! Each round runs every load briefly, so that a slow moment of the machine shows as noise of all
//! figures, and not as the result of one load. The members' metrics before and after the writes
//! tell what the writes have waited for.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::net::{TcpStream, lookup_host};

use super::bottleneck::{Bottleneck, Evidence};
use super::results::Results;
use super::rounds::successful;
use crate::compare::median;
use crate::load::{Kind, Load, OVERVIEW};
use crate::measure::{MachineUsage, Sample, Usage};
use crate::progress::Progress;
use crate::report::figures::Figure;
use crate::scrape::Scrape;
use crate::servers::Server;
use crate::tally::Plan;
use crate::{drive, table};

pub(super) const DURATION: Duration = Duration::from_millis(1200);
pub(super) const WARM_UP: Duration = Duration::from_millis(200);

const SYNC_METRIC: &str = "etcd_disk_wal_fsync_duration_seconds";
const ROUND_TRIP_METRIC: &str = "etcd_network_peer_round_trip_time_seconds";
/// A probe also waits for the CPU at both ends. The fastest probes show the network alone.
const ROUND_TRIP_QUANTILE: f64 = 0.1;
const CONNECT_TRIES: usize = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const BAR_WIDTH: usize = 18;

/// What was seen beside the runs of one load of writes: a value for each round.
#[derive(Default)]
struct Seen {
    latency_us: Vec<f64>,
    sync_us: Vec<f64>,
    peer_round_trip_us: Vec<f64>,
    machine_busy: Vec<f64>,
    client_cores: Vec<f64>,
}

pub(super) async fn run(
    server: &Server,
    plan: &Plan,
    runs: u32,
    results: &mut Results,
) -> Result<()> {
    let mut alone = Seen::default();
    let mut crowded = Seen::default();
    let progress = Progress::new();
    let steps = runs as usize * OVERVIEW.len();

    for round in 0..runs {
        if !progress.is_shown() {
            eprintln!("round {} of {runs}", round + 1);
        }
        for (number, load) in OVERVIEW.into_iter().enumerate() {
            let step = round as usize * OVERVIEW.len() + number;
            progress.show(&progress_line(step, steps, plan, load));

            let running = drive::run(load, server, plan, round);
            let sample = match (load.kind, load.clients) {
                (Kind::Put, 1) => alone.observe(server, running).await,
                (Kind::Put, _) => crowded.observe(server, running).await,
                _ => running.await,
            };
            let sample = sample
                .and_then(successful)
                .inspect_err(|_| progress.end())?;
            results.runs.push(sample);
        }
    }
    progress.end();

    let evidence = evidence(server, &alone, &crowded).await;
    results.bottleneck = Some(Bottleneck::of(evidence));
    Ok(())
}

/// Condenses what was seen beside the writes of one client, and of many clients.
async fn evidence(server: &Server, alone: &Seen, crowded: &Seen) -> Evidence {
    let client_round_trip_us = client_round_trip_us(server.endpoint(0)).await;
    let is_local = client_round_trip_us == 0.0;

    Evidence {
        write_us: median(&alone.latency_us),
        loaded_write_us: median(&crowded.latency_us),
        sync_us: typical(&alone.sync_us),
        loaded_sync_us: typical(&crowded.sync_us),
        round_trip_us: typical(&alone.peer_round_trip_us).unwrap_or(0.0) + client_round_trip_us,
        machine_busy: typical(&crowded.machine_busy).filter(|_| is_local),
        client_cores: typical(&crowded.client_cores),
        is_in_memory: server.is_in_memory(),
    }
}

fn progress_line(step: usize, steps: usize, plan: &Plan, load: Load) -> String {
    let bar = "#".repeat(BAR_WIDTH * step / steps);
    let left_s = (plan.warm_up + plan.duration).as_secs_f64() * (steps - step) as f64;
    format!("[{bar:.<BAR_WIDTH$}] {left_s:2.0} s left: {}", title(load))
}

fn typical(values: &[f64]) -> Option<f64> {
    (!values.is_empty()).then(|| median(values))
}

impl Seen {
    async fn observe(
        &mut self,
        server: &Server,
        running: impl Future<Output = Result<Sample>>,
    ) -> Result<Sample> {
        let own = [std::process::id()];
        let members_before = server.scrape().await;
        let machine_before = MachineUsage::now();
        let client_before = Usage::by(&own);
        let start = Instant::now();

        let sample = running.await?;
        self.latency_us.push(sample.latency_us.p50 as f64);

        let took_us = start.elapsed().as_secs_f64() * 1e6;
        if let Some((before, after)) = client_before.zip(Usage::by(&own)) {
            self.client_cores
                .push((after.cpu_us() - before.cpu_us()) / took_us);
        }
        if let Some((before, after)) = machine_before.zip(MachineUsage::now()) {
            self.machine_busy.push(after.busy_since(before));
        }

        for (before, after) in members_before.iter().zip(server.scrape().await) {
            if let Some((before, after)) = before.as_ref().zip(after) {
                self.add_waits(&after.since(before), &after);
            }
        }
        Ok(sample)
    }

    /// Adds what one member has `gained` during the run.
    fn add_waits(&mut self, gained: &Scrape, ever: &Scrape) {
        let syncs = gained.distributions(SYNC_METRIC, "");
        self.sync_us
            .extend(syncs.iter().map(|syncs| syncs.typical(0.5) * 1e6));

        // etcd probes its peers only every few seconds.
        let round_trip = quorum_round_trip_s(gained).or_else(|| quorum_round_trip_s(ever));
        self.peer_round_trip_us
            .extend(round_trip.map(|seconds| seconds * 1e6));
    }
}

/// Returns the round trip to the peer whose answer completes a quorum.
fn quorum_round_trip_s(scrape: &Scrape) -> Option<f64> {
    let peers = scrape.distributions(ROUND_TRIP_METRIC, "To");
    let mut trips: Vec<f64> = peers
        .iter()
        .map(|peer| peer.typical(ROUND_TRIP_QUANTILE))
        .collect();
    trips.sort_by(f64::total_cmp);

    let needed = trips.len().div_ceil(2);
    Some(trips[needed.checked_sub(1)?])
}

/// Returns the time of the fastest of a few TCP handshakes, or 0 for an endpoint on this machine.
async fn client_round_trip_us(endpoint: &str) -> f64 {
    let authority = endpoint.rsplit("://").next().unwrap_or_default();
    let addresses = lookup_host(authority.trim_end_matches('/')).await;
    let is_remote = |address: &SocketAddr| !address.ip().is_loopback();
    let Some(address) = addresses
        .ok()
        .and_then(|mut all| all.next())
        .filter(is_remote)
    else {
        return 0.0;
    };

    let mut times = Vec::new();
    for _ in 0..CONNECT_TRIES {
        let start = Instant::now();
        if let Ok(Ok(_)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await
        {
            times.push(start.elapsed().as_secs_f64() * 1e6);
        }
    }
    times.into_iter().reduce(f64::min).unwrap_or(0.0)
}

fn title(load: Load) -> String {
    let (what, who) = match load.kind {
        Kind::Put => ("Write", "client"),
        Kind::Get => ("Read", "client"),
        _ => ("Watch", "watcher"),
    };
    let plural = if load.clients == 1 { "" } else { "s" };
    format!("{what}, {} {who}{plural}", load.clients)
}

pub(super) fn text(results: &Results) -> String {
    let figures = results.figures();
    let row = |load: Load| {
        let figure = |measure: &str| figures.get(&format!("{load}/{measure}"));
        let text = |measure: &str| figure(measure).map(Figure::text).unwrap_or_default();
        let noise = figure("p50").map(Figure::noise_text).unwrap_or_default();
        [
            title(load),
            text("rate"),
            text("p50"),
            noise,
            text("p99"),
            load.to_string(),
        ]
    };
    let titles = ["", "rate", "p50", "noise", "p99", "load"].map(str::to_owned);

    let rows = [titles].into_iter().chain(OVERVIEW.map(row));
    let mut text = format!("\n{}\n", table::columns(rows, 1..5));
    for trouble in results.runs.iter().filter_map(Sample::trouble) {
        let _ = writeln!(text, "{trouble}");
    }
    for line in results.bottleneck.iter().flat_map(Bottleneck::lines) {
        let _ = writeln!(text, "{line}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_round_trip_is_that_which_a_quorum_needs() {
        let round_trip = |peers: &[f64]| {
            let series = |(peer, seconds): (usize, &f64)| {
                format!(
                    "{ROUND_TRIP_METRIC}_sum{{To=\"{peer}\"}} {seconds}\n\
                     {ROUND_TRIP_METRIC}_count{{To=\"{peer}\"}} 1\n"
                )
            };
            let text: String = peers.iter().enumerate().map(series).collect();
            quorum_round_trip_s(&Scrape::parse(&text))
        };

        assert_eq!(round_trip(&[]), None);
        assert_eq!(round_trip(&[0.2, 0.001]), Some(0.001));
        assert_eq!(round_trip(&[0.3, 0.001, 0.2, 0.1]), Some(0.1));
    }
}
