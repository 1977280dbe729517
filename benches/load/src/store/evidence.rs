//! Measures what the overview's writes wait for, from the members' metrics before and after them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::net::{TcpStream, lookup_host};

use super::bottleneck::Evidence;
use crate::compare::median;
use crate::measure::{MachineUsage, Sample, Usage};
use crate::scrape::{ROUND_TRIP_METRIC, Scrape};
use crate::servers::Server;

const SYNC_METRIC: &str = "etcd_disk_wal_fsync_duration_seconds";
const CPU_METRIC: &str = "process_cpu_seconds_total";
/// A probe also waits for the CPU at both ends. The fastest probes show the network alone.
const ROUND_TRIP_QUANTILE: f64 = 0.1;
/// With all cores this busy under a single client, every probe waits for one, for up to
/// [`CORE_WAIT_MAX_US`].
const SATURATED_SHARE: f64 = 0.9;
const CORE_WAIT_MAX_US: f64 = 20_000.0;
const CONNECT_TRIES: usize = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The members' other work is measured for this long.
const REST: Duration = Duration::from_millis(500);

/// What was seen beside the runs of one load of writes: a value for each round.
#[derive(Default)]
pub(super) struct Seen {
    latency_us: Vec<f64>,
    per_second: Vec<f64>,
    sync_us: Vec<f64>,
    peer_round_trip_us: Vec<f64>,
    machine_busy: Vec<f64>,
    client_cores: Vec<f64>,
    member_cores: Vec<f64>,
}

/// The metrics of one member during a run.
struct Metrics {
    gained: Scrape,
    ever: Scrape,
}

/// Returns the cores that the members take without the benchmark, as for an API server in the same
/// process.
pub(super) async fn cores_at_rest(server: &Server) -> f64 {
    let before = server.scrape().await;
    let start = Instant::now();
    tokio::time::sleep(REST).await;
    let metrics = metrics_since(server, &before).await;
    cores(&metrics, start.elapsed())
}

/// Condenses what was seen beside the writes of one client, and of many clients.
pub(super) async fn of(
    server: &Server,
    alone: &Seen,
    crowded: &Seen,
    cores_at_rest: f64,
) -> Evidence {
    let address = address_of(server.endpoint(server.first_contact().await)).await;
    let is_local = address.is_some_and(|address| address.ip().is_loopback());
    let client_round_trip_us = match address {
        Some(address) => handshake_us(address).await,
        None => 0.0,
    };
    let member_cores = |seen: &Seen| (median(&seen.member_cores) - cores_at_rest).max(0.0);
    let cores = member_cores(alone) + typical(&alone.client_cores).unwrap_or(0.0);

    let round_trip_us = typical(&alone.peer_round_trip_us).unwrap_or(0.0) + client_round_trip_us;
    let is_saturated = is_local && typical(&alone.machine_busy) > Some(SATURATED_SHARE);
    let may_be_scheduling = is_saturated && round_trip_us < CORE_WAIT_MAX_US;

    Evidence {
        write_us: median(&alone.latency_us),
        loaded_write_us: median(&crowded.latency_us),
        sync_us: typical(&alone.sync_us),
        loaded_sync_us: typical(&crowded.sync_us),
        round_trip_us: if may_be_scheduling {
            0.0
        } else {
            round_trip_us
        },
        cpu_us: cores * 1e6 / median(&alone.per_second),
        loaded_member_cores: member_cores(crowded),
        machine_busy: typical(&crowded.machine_busy).filter(|_| is_local),
        client_cores: typical(&crowded.client_cores),
        is_in_memory: server.is_in_memory(),
    }
}

fn typical(values: &[f64]) -> Option<f64> {
    (!values.is_empty()).then(|| median(values))
}

impl Seen {
    pub(super) async fn observe(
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
        self.per_second.push(sample.per_second);

        let took = start.elapsed();
        if let Some((before, after)) = client_before.zip(Usage::by(&own)) {
            let cpu_s = (after.cpu_us() - before.cpu_us()) / 1e6;
            self.client_cores.push(cpu_s / took.as_secs_f64());
        }
        if let Some((before, after)) = machine_before.zip(MachineUsage::now()) {
            self.machine_busy.push(after.busy_since(before));
        }

        let metrics = metrics_since(server, &members_before).await;
        self.member_cores.push(cores(&metrics, start.elapsed()));
        for member in metrics.iter().flatten() {
            let syncs = member.gained.distributions(SYNC_METRIC, "");
            self.sync_us
                .extend(syncs.iter().map(|syncs| syncs.typical(0.5) * 1e6));
        }

        let round_trip_s = peer_round_trip_s(server, &metrics).await;
        self.peer_round_trip_us
            .extend(round_trip_s.map(|seconds| seconds * 1e6));
        Ok(sample)
    }
}

/// Returns the metrics by the index of their endpoint.
async fn metrics_since(server: &Server, before: &[Option<Scrape>]) -> Vec<Option<Metrics>> {
    let of_member = |(before, now): (&Option<Scrape>, Option<Scrape>)| {
        let ever = now?;
        let gained = ever.since(before.as_ref()?);
        Some(Metrics { gained, ever })
    };
    before
        .iter()
        .zip(server.scrape().await)
        .map(of_member)
        .collect()
}

fn cores(metrics: &[Option<Metrics>], took: Duration) -> f64 {
    let cpu_s = metrics
        .iter()
        .flatten()
        .filter_map(|it| it.gained.value(CPU_METRIC));
    cpu_s.sum::<f64>() / took.as_secs_f64()
}

/// Returns the round trip between members that a single client's write needs at least: from the
/// leader to a quorum, or from a follower to the leader. That between two followers does not
/// matter.
async fn peer_round_trip_s(server: &Server, metrics: &[Option<Metrics>]) -> Option<f64> {
    let contact = server.first_contact().await;
    let (own, leader) = server.own_and_leader(contact).await.ok()?;
    let of_scrape = |scrape: &Scrape| {
        if own == leader {
            quorum_round_trip_s(scrape)
        } else {
            Some(scrape.round_trips_to(leader)?.typical(ROUND_TRIP_QUANTILE))
        }
    };

    // etcd probes its peers only every few seconds.
    let Metrics { gained, ever } = metrics[contact].as_ref()?;
    of_scrape(gained).or_else(|| of_scrape(ever))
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

async fn address_of(endpoint: &str) -> Option<SocketAddr> {
    let authority = endpoint.rsplit("://").next()?;
    lookup_host(authority.trim_end_matches('/'))
        .await
        .ok()?
        .next()
}

/// Returns the time of the fastest of a few TCP handshakes. Packets on loopback can be delayed too.
async fn handshake_us(address: SocketAddr) -> f64 {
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
