//! Whether an open loop has kept its rate, and if not, whether the benchmark itself was too slow.
//!
//! The clients share one thread. If it is busy, or waits for a core, their requests leave late and
//! their responses are read late. A task that only ticks measures how late.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::measure::{Sample, histogram, micros};
use crate::tally::{TIMER_SLACK, Tally};
use crate::units::{grouped, quantity, time};

const TICK: Duration = Duration::from_millis(5);
/// The clients of a load run on one thread, which is saturated from here on.
pub(crate) const CLIENT_CORES_MAX: f64 = 0.85;
/// A run has kept its rate if it has sent for at most this much longer than planned.
const OVERTIME_SHARE_MAX: f64 = 0.05;
/// A lag of this share of the latency spoils the measurement.
const LAG_SHARE_MAX: f64 = 0.5;

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct OpenLoop {
    /// The operations per second that were asked for.
    pub rate: u32,
    /// Whether the operations were sent in about the time that was planned for them.
    pub kept_rate: bool,
    /// Operations that were given up. They count with the time that they had waited by then.
    pub unsent: u64,
    /// The 99th percentile of how late the clients' thread was.
    pub generator_lag_us: u64,
    /// The share of a core that this thread took.
    pub generator_cores: f64,
}

/// Observes the current thread during a run.
pub(crate) struct Generator {
    rate: u32,
    ticks: Arc<Mutex<Vec<Tick>>>,
    /// Stops the task when dropped.
    _ticking: JoinSet<()>,
}

struct Tick {
    due: Instant,
    at: Instant,
    thread_cpu: Duration,
}

impl Generator {
    pub(crate) fn observe(rate: u32) -> Self {
        let ticks = Arc::default();
        let mut ticking = JoinSet::new();
        ticking.spawn(tick(Arc::clone(&ticks)));
        Self {
            rate,
            ticks,
            _ticking: ticking,
        }
    }

    /// Judges the time that the tally has measured, and not the work before and after it.
    pub(crate) fn finish(self, tally: &Tally) -> OpenLoop {
        let mut ticks = self.ticks.lock();
        ticks.retain(|tick| {
            tally
                .span
                .is_some_and(|(from, until)| (from..until).contains(&tick.due))
        });

        let mut lags = histogram();
        for tick in ticks.iter() {
            lags.saturating_record(micros((tick.at - tick.due).saturating_sub(TIMER_SLACK)));
        }
        let cores = |(first, last): (&Tick, &Tick)| {
            (last.thread_cpu - first.thread_cpu).div_duration_f64((last.at - first.at).max(TICK))
        };
        let is_punctual = |((from, until), sent): ((Instant, Instant), Instant)| {
            sent <= until + (until - from).mul_f64(OVERTIME_SHARE_MAX)
        };

        OpenLoop {
            rate: self.rate,
            kept_rate: tally.unsent == 0 && tally.span.zip(tally.last_sent).is_none_or(is_punctual),
            unsent: tally.unsent,
            generator_lag_us: lags.value_at_quantile(0.99),
            generator_cores: ticks.first().zip(ticks.last()).map_or(0.0, cores),
        }
    }
}

/// Records every tick, also those that fell due during a stall.
async fn tick(ticks: Arc<Mutex<Vec<Tick>>>) {
    let mut interval = tokio::time::interval(TICK);
    loop {
        let due = interval.tick().await.into_std();
        ticks.lock().push(Tick {
            due,
            at: Instant::now(),
            thread_cpu: thread_cpu_time(),
        });
    }
}

fn thread_cpu_time() -> Duration {
    let spent = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(spent).unwrap_or_default()
}

impl OpenLoop {
    /// Says why a p99 of `p99_us` may be the benchmark's own fault, if it may.
    pub(crate) fn own_fault(&self, p99_us: u64) -> Option<String> {
        let lag_us = self.generator_lag_us as f64;
        if self.generator_cores > CLIENT_CORES_MAX {
            Some("the benchmark's client could not keep the rate: it took a whole core".to_owned())
        } else if lag_us > LAG_SHARE_MAX * p99_us as f64 {
            let lag = time(lag_us);
            Some(format!(
                "the benchmark's client could not keep the rate: it ran {lag} late"
            ))
        } else {
            None
        }
    }

    /// Says how the run has fallen short of its rate, if it has.
    pub(crate) fn shortfall(&self, run: &Sample) -> Option<String> {
        self.own_fault(run.latency_us.p99).or_else(|| {
            let rate = quantity(self.rate.into(), "/s");
            let unsent = match self.unsent {
                0 => String::new(),
                count => format!(", and {} operations were never sent", grouped(count as f64)),
            };
            (!self.kept_rate).then(|| {
                format!("fell behind {rate}: all clients were waiting for responses{unsent}")
            })
        })
    }
}
