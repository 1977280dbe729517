//! Observes the load generator during an open loop.
//!
//! The clients share one thread. If it is busy, or waits for a core, their requests leave late and
//! their responses are read late. A task that only ticks measures how late.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::measure::{histogram, micros};
use crate::open_loop::OpenLoop;
use crate::tally::{TIMER_SLACK, Tally};

const TICK: Duration = Duration::from_millis(5);
/// A run has kept its rate if it has sent for at most this much longer than planned.
const OVERTIME_SHARE_MAX: f64 = 0.05;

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
