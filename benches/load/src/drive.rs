//! Runs a load against a server, in a closed or an open loop.

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::clock::{Clock, RealClock};
use crate::connection::RETRY_PAUSE;
use crate::load::{Kind, Load};
use crate::measure::{self, Latency, Meter, Sample, histogram, micros};
use crate::operations::{self, Keys, Known};
use crate::servers::Server;
use crate::tally::{Operate, Pace, Plan, Tally, Window};
use crate::threads::Threads;
use crate::watchers;

pub(crate) async fn run(load: Load, server: &Server, plan: &Plan, round: u32) -> Result<Sample> {
    let load = Load {
        clients: plan.clients.unwrap_or(load.clients),
        ..load
    };
    let keys = Keys {
        value_bytes: plan.value_bytes,
    };
    let prepared = match load.kind {
        Kind::WatchResume => watchers::make_history(server, keys, load.clients).await,
        _ => operations::prepare(load, server, keys).await,
    };
    prepared.with_context(|| format!("cannot prepare {load}"))?;

    let fdatasync_us = server
        .dir()
        .map(measure::probe_disk)
        .transpose()
        .context("cannot probe the disk")?;
    let load_average = measure::load_average();
    let meter = Meter::start(server.pids());
    let tally = apply(load, server, plan, keys)
        .await
        .with_context(|| format!("{load} on {}", server.name()))?;

    let (from, until) = tally.span.context("the load has no measured time")?;
    let seconds = until.duration_since(from).as_secs_f64();
    Ok(Sample {
        load: load.to_string(),
        server: server.name().to_owned(),
        round,
        operations: tally.operations,
        errors: tally.errors,
        error: tally.error,
        gap_us: micros(tally.gap),
        seconds,
        per_second: tally.operations as f64 / seconds,
        latency_us: Latency::of(&tally.latency),
        curve: measure::curve(&tally.latency),
        cost: meter
            .spent(from, until)
            .map(|(before, after)| after.since(before, tally.operations)),
        fdatasync_us,
        load_average,
    })
}

/// Restarts a follower, and measures the time from its start to its first linearizable read.
pub(crate) async fn restart(server: &mut Server, round: u32) -> Result<Sample> {
    ensure!(server.members() > 1, "restart needs --start or --etcd-bin");
    let follower = (server.leader().await? + 1) % server.members();
    let load_average = measure::load_average();

    server.signal(follower, Signal::TERM)?;
    let took = server.restart(follower).await?;

    let mut latency = histogram();
    latency.saturating_record(micros(took));
    Ok(Sample {
        load: Load {
            kind: Kind::Restart,
            clients: 1,
        }
        .to_string(),
        server: server.name().to_owned(),
        round,
        operations: 1,
        errors: 0,
        error: None,
        gap_us: 0,
        seconds: took.as_secs_f64(),
        per_second: 1.0 / took.as_secs_f64(),
        latency_us: Latency::of(&latency),
        curve: measure::curve(&latency),
        cost: None,
        fdatasync_us: None,
        load_average,
    })
}

async fn apply(load: Load, server: &Server, plan: &Plan, keys: Keys) -> Result<Tally> {
    if let Kind::WatchLatency
    | Kind::WatchFanOut
    | Kind::PutBesideSlowWatchers
    | Kind::WatchResume = load.kind
    {
        return watch_on(load, server, plan, keys).await;
    }

    let connections = server.connect(load.clients.min(CONNECTIONS_MAX)).await?;
    let each =
        (0..load.clients as usize).map(|client| connections[client % connections.len()].clone());
    Ok(match load.kind {
        Kind::Put => run_clients(each.map(|to| operations::Put::new(to, keys)), plan).await,
        Kind::Txn => {
            let known = Known::default();
            let clients = each.map(|to| operations::Update::new(to, keys, known.clone()));
            run_clients(clients, plan).await
        }
        Kind::Get => run_clients(each.map(|to| operations::Get::new(to, false)), plan).await,
        Kind::GetSerializable => {
            run_clients(each.map(|to| operations::Get::new(to, true)), plan).await
        }
        Kind::Range(count) => {
            run_clients(each.map(|to| operations::Range::new(to, count)), plan).await
        }
        Kind::LeaseGrant => run_clients(each.map(operations::Grant::new), plan).await,
        Kind::LeaseKeepAlive => {
            let renewing =
                futures::future::try_join_all(each.map(operations::KeepAlive::open)).await?;
            run_clients(renewing.into_iter(), plan).await
        }
        Kind::Mixed => {
            let known = Known::default();
            let clients = each.map(|to| operations::Mixed::new(to, keys, known.clone()));
            run_clients(clients, plan).await
        }
        Kind::WatchLatency
        | Kind::WatchFanOut
        | Kind::PutBesideSlowWatchers
        | Kind::WatchResume => {
            unreachable!("{load} is run by `watch_on`")
        }
        Kind::Fill => operations::fill(each.collect(), plan.keys, keys).await?,
        Kind::Restart => bail!("{load} is run by `restart`"),
        Kind::Failover(fault) => bail!("{fault} is run by `failover::trial`"),
    })
}

/// Runs a load with watchers.
async fn watch_on(load: Load, server: &Server, plan: &Plan, keys: Keys) -> Result<Tally> {
    let threads = Threads::new()?;
    let connections = server
        .connect_pinned(&threads, load.clients.min(CONNECTIONS_MAX))
        .await?;
    let writer = connections[0].connection.clone();
    let each =
        (0..load.clients as usize).map(|client| connections[client % connections.len()].clone());

    match load.kind {
        Kind::WatchLatency => watchers::watch_latency(each.collect(), writer, plan).await,
        Kind::WatchFanOut => watchers::fan_out(load.clients, &connections, writer, plan).await,
        Kind::WatchResume => watchers::resume(each.collect()).await,
        Kind::PutBesideSlowWatchers => {
            let slow = (load.clients / 100).max(1) as usize;
            let _watched = watchers::watch_and_stall(each.collect(), slow).await?;
            let writer = watchers::PutWatched::new(server.connect(1).await?.remove(0), keys);
            Ok(run_clients([writer].into_iter(), plan).await)
        }
        _ => unreachable!("{load} has no watchers"),
    }
}

/// Beyond this number, clients share connections.
const CONNECTIONS_MAX: u32 = 100;

/// Runs all clients concurrently, in a closed or an open loop.
async fn run_clients<O: Operate>(clients: impl ExactSizeIterator<Item = O>, plan: &Plan) -> Tally {
    let window = Window::starting_now(plan);
    let count = u32::try_from(clients.len()).unwrap_or(u32::MAX).max(1);
    // A set, so that an interruption stops the clients.
    let mut tasks = JoinSet::new();
    for (number, client) in clients.enumerate() {
        let pace = plan
            .rate
            .map(|rate| Pace::of(rate, count, number as u32, window.begin));
        tasks.spawn(one_client(client, window, pace, RealClock));
    }

    let mut all = Tally::over((window.from, window.until));
    for tally in tasks.join_all().await {
        all.add(&tally);
    }
    all
}

async fn one_client(
    mut client: impl Operate,
    window: Window,
    mut pace: Option<Pace>,
    clock: impl Clock,
) -> Tally {
    let mut tally = Tally::default();
    loop {
        // An open loop measures from when the request was due, so that a stall counts for every
        // request that it delays.
        let start = match &mut pace {
            Some(pace) => pace.due(&clock).await,
            None => clock.now(),
        };
        if start >= window.until {
            return tally;
        }

        let outcome = client.operate().await;
        let end = clock.now();
        let failed = outcome.is_err();
        if window.counts(start) {
            tally.count_between(start, end, outcome);
        }

        if failed {
            // An open loop would go on with all that fell due during an outage that outlasts the
            // run.
            if end >= window.until {
                return tally;
            }
            clock.sleep_until(end + RETRY_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use parking_lot::Mutex;
    use tonic::Status;

    use super::*;

    /// A clock that stands still, except that a sleep moves it to the deadline at once.
    #[derive(Clone)]
    struct PausedClock(Arc<Mutex<Instant>>);

    impl Clock for PausedClock {
        fn now(&self) -> Instant {
            *self.0.lock()
        }

        async fn sleep_until(&self, deadline: Instant) {
            let mut now = self.0.lock();
            *now = deadline.max(*now);
        }
    }

    /// A client whose first operation takes 100 ms, and each later one 1 ms.
    struct StallsOnce {
        clock: PausedClock,
        has_stalled: bool,
    }

    impl Operate for StallsOnce {
        async fn operate(&mut self) -> Result<(), Status> {
            let length = Duration::from_millis(if self.has_stalled { 1 } else { 100 });
            self.has_stalled = true;

            self.clock.sleep_until(self.clock.now() + length).await;
            Ok(())
        }
    }

    /// Runs [`StallsOnce`], and returns the latencies in milliseconds, longest first.
    async fn latencies_ms(warm_up_ms: u64, duration_ms: u64, rate: Option<u32>) -> Vec<u64> {
        let plan = Plan {
            duration: Duration::from_millis(duration_ms),
            warm_up: Duration::from_millis(warm_up_ms),
            rate,
            clients: None,
            value_bytes: 0,
            keys: 0,
        };
        let begin = Instant::now();
        let clock = PausedClock(Arc::new(Mutex::new(begin)));
        let client = StallsOnce {
            clock: clock.clone(),
            has_stalled: false,
        };

        let pace = rate.map(|rate| Pace::of(rate, 1, 0, begin));
        let tally = one_client(client, Window::starting_at(begin, &plan), pace, clock).await;

        let mut latencies = Vec::new();
        for value in tally.latency.iter_recorded() {
            let count = value.count_at_value() as usize;
            latencies.extend(vec![value.value_iterated_to() / 1000; count]);
        }
        latencies.reverse();
        latencies
    }

    #[tokio::test]
    async fn an_open_loop_charges_a_stall_to_every_operation_due_during_it() {
        let latencies = latencies_ms(0, 400, Some(100)).await;

        // An operation is due every 10 ms and takes 1 ms, so the backlog shrinks by 9 ms with each.
        // A closed loop would have one slow operation.
        let (delayed, punctual) = latencies.split_at(11);
        assert_eq!(delayed, [100, 91, 82, 73, 64, 55, 46, 37, 28, 19, 10]);
        assert_eq!(punctual, [1; 29]);
    }

    #[tokio::test]
    async fn the_warm_up_is_not_measured() {
        assert_eq!(latencies_ms(150, 50, None).await, [1; 50]);
    }
}
