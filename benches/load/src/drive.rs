//! Runs a load against a server, in a closed or an open loop.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::clock::{Clock, RealClock};
use crate::connection::RETRY_PAUSE;
use crate::generator::Generator;
use crate::load::{Kind, Load};
use crate::measure::{self, Latency, Meter, Sample, histogram, micros};
use crate::open_loop::OpenLoop;
use crate::operations::{self, Keys, Known};
use crate::quota::Space;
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
    let space = Space::of(server).await?;
    let prepared = match load.kind {
        Kind::WatchResume => watchers::make_history(server, keys, load.clients, &space).await,
        _ => operations::prepare(load, server, keys).await,
    };
    space
        .verdict()
        .and(prepared)
        .with_context(|| format!("cannot prepare {load}"))?;

    let fdatasync_us = server
        .dir()
        .map(measure::probe_disk)
        .transpose()
        .context("cannot probe the disk")?;
    let load_average = measure::load_average();
    let meter = Meter::start(server.pids());
    let rate = plan.rate.filter(|_| load.kind.takes_rate());
    let generator = rate.map(Generator::observe);
    let applied = apply(load, server, plan, keys, &space).await;
    let tally = space
        .verdict()
        .and(applied)
        .with_context(|| format!("{load} on {}", server.description()))?;

    let (from, until) = measured_time(&tally)?;
    let open_loop = generator.map(|generator| generator.finish(&tally));
    Ok(Sample {
        cost: meter
            .spent(from, until)
            .map(|(before, after)| after.since(before, tally.operations)),
        fdatasync_us,
        load_average,
        ..sample(load.to_string(), server, round, &tally, open_loop)?
    })
}

/// Condenses a tally. The sample has neither the servers' costs nor the speed of their disk.
pub(crate) fn sample(
    load: String,
    server: &Server,
    round: u32,
    tally: &Tally,
    open_loop: Option<OpenLoop>,
) -> Result<Sample> {
    let (from, until) = measured_time(tally)?;
    let seconds = until.duration_since(from).as_secs_f64();
    Ok(Sample {
        load,
        server: server.name().to_owned(),
        round,
        operations: tally.operations,
        errors: tally.errors,
        error: tally.error.clone(),
        gap_us: micros(tally.gap),
        seconds,
        per_second: tally.operations as f64 / seconds,
        latency_us: Latency::of(&tally.latency),
        curve: measure::curve(&tally.latency),
        cost: None,
        fdatasync_us: None,
        load_average: measure::load_average(),
        open_loop,
    })
}

/// The time includes the overtime of an open loop, or its rate would be the one that was asked for.
fn measured_time(tally: &Tally) -> Result<(Instant, Instant)> {
    let (from, until) = tally.span.context("the load has no measured time")?;
    Ok((from, tally.last_sent.map_or(until, |sent| sent.max(until))))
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
        open_loop: None,
    })
}

async fn apply(
    load: Load,
    server: &Server,
    plan: &Plan,
    keys: Keys,
    space: &Space,
) -> Result<Tally> {
    if let Kind::WatchLatency
    | Kind::WatchFanOut
    | Kind::PutBesideSlowWatchers
    | Kind::WatchResume = load.kind
    {
        return watch_on(load, server, plan, keys, space).await;
    }

    let connections = server.connect(load.clients.min(CONNECTIONS_MAX)).await?;
    let each =
        (0..load.clients as usize).map(|client| connections[client % connections.len()].clone());
    let readers = Clients::of(plan);
    let writers = readers.writing(space, keys.value_bytes);
    Ok(match load.kind {
        Kind::Put => {
            writers
                .run(each.map(|to| operations::Put::new(to, keys)))
                .await
        }
        Kind::Txn => {
            let known = Known::default();
            let clients = each.map(|to| operations::Update::new(to, keys, known.clone()));
            writers.run(clients).await
        }
        Kind::Get => {
            readers
                .run(each.map(|to| operations::Get::new(to, false)))
                .await
        }
        Kind::GetSerializable => {
            readers
                .run(each.map(|to| operations::Get::new(to, true)))
                .await
        }
        Kind::Range(count) => {
            readers
                .run(each.map(|to| operations::Range::new(to, count)))
                .await
        }
        Kind::LeaseGrant => {
            readers
                .writing(space, 0)
                .run(each.map(operations::Grant::new))
                .await
        }
        Kind::LeaseKeepAlive => {
            let _claim = space.claim(load.clients, 0)?;
            let renewing =
                futures::future::try_join_all(each.map(operations::KeepAlive::open)).await?;
            Clients::of(plan).run(renewing.into_iter()).await
        }
        Kind::Mixed => {
            let known = Known::default();
            let clients = each.map(|to| operations::Mixed::new(to, keys, known.clone()));
            writers.run(clients).await
        }
        Kind::WatchLatency
        | Kind::WatchFanOut
        | Kind::PutBesideSlowWatchers
        | Kind::WatchResume => {
            unreachable!("{load} is run by `watch_on`")
        }
        Kind::Fill => operations::fill(each.collect(), plan.keys, keys, space).await?,
        Kind::Sweep => bail!("{load} is run by `sweep::run`"),
        Kind::Restart => bail!("{load} is run by `restart`"),
        Kind::Failover(fault) => bail!("{fault} is run by `failover::trial`"),
    })
}

/// Runs a load with watchers.
async fn watch_on(
    load: Load,
    server: &Server,
    plan: &Plan,
    keys: Keys,
    space: &Space,
) -> Result<Tally> {
    let threads = Threads::new()?;
    let connections = server
        .connect_pinned(&threads, load.clients.min(CONNECTIONS_MAX))
        .await?;
    let writer = connections[0].connection.clone();
    let each =
        (0..load.clients as usize).map(|client| connections[client % connections.len()].clone());

    match load.kind {
        Kind::WatchLatency => watchers::watch_latency(each.collect(), writer, plan, space).await,
        Kind::WatchFanOut => {
            watchers::fan_out(load.clients, &connections, writer, plan, space).await
        }
        Kind::WatchResume => watchers::resume(each.collect()).await,
        Kind::PutBesideSlowWatchers => {
            let slow = (load.clients / 100).max(1) as usize;
            let _watched = watchers::watch_and_stall(each.collect(), slow).await?;
            let writer = watchers::PutWatched::new(server.connect(1).await?.remove(0), keys);
            let writers = Clients::of(plan).writing(space, keys.value_bytes);
            Ok(writers.run([writer].into_iter()).await)
        }
        _ => unreachable!("{load} has no watchers"),
    }
}

/// Beyond this number, clients share connections.
pub(crate) const CONNECTIONS_MAX: u32 = 100;

/// How the clients of one run operate: in a closed or an open loop, and whether they write.
#[derive(Clone)]
pub(crate) struct Clients {
    plan: Plan,
    /// `None` for a window that begins once the clients are made.
    window: Option<Window>,
    writes: Option<Writes>,
}

/// Each operation may store a value of this size.
#[derive(Clone)]
struct Writes {
    space: Space,
    value_bytes: usize,
}

impl Clients {
    fn of(plan: &Plan) -> Self {
        Self {
            plan: *plan,
            window: None,
            writes: None,
        }
    }

    pub(crate) fn within(plan: &Plan, window: Window) -> Self {
        Self {
            window: Some(window),
            ..Self::of(plan)
        }
    }

    /// The clients stop when `space` is used up.
    pub(crate) fn writing(&self, space: &Space, value_bytes: usize) -> Self {
        let space = space.clone();
        Self {
            writes: Some(Writes { space, value_bytes }),
            ..self.clone()
        }
    }

    /// Runs all clients concurrently.
    pub(crate) async fn run<O: Operate>(&self, clients: impl Iterator<Item = O>) -> Tally {
        let clients: Vec<O> = clients.collect();
        let count = u32::try_from(clients.len()).unwrap_or(u32::MAX).max(1);
        let window = self
            .window
            .unwrap_or_else(|| Window::starting_now(&self.plan));

        // A set, so that an interruption stops the clients.
        let mut tasks = JoinSet::new();
        for (client, number) in clients.into_iter().zip(0..) {
            let pace = self
                .plan
                .rate
                .map(|rate| Pace::of(rate, count, number, window.begin));
            tasks.spawn(one_client(
                client,
                window,
                pace,
                self.writes.clone(),
                RealClock,
            ));
        }

        let mut all = Tally::over((window.from, window.until));
        for tally in tasks.join_all().await {
            all.add(&tally);
            // A watcher on this thread may still be timing its last events.
            tokio::task::yield_now().await;
        }
        all
    }
}

async fn one_client(
    mut client: impl Operate,
    window: Window,
    mut pace: Option<Pace>,
    writes: Option<Writes>,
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

        let now = clock.now();
        if window.is_overtime_over(now) {
            if window.counts(start) {
                tally.count_unsent(start, now);
            }
            continue;
        }
        tally.last_sent = Some(now);

        let claim = writes
            .as_ref()
            .map(|writes| writes.space.claim(1, writes.value_bytes));
        let Ok(_claim) = claim.transpose() else {
            return tally;
        };

        client.expect(start);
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
        let tally = one_client(client, Window::starting_at(begin, &plan), pace, None, clock).await;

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
