//! Measurements: latency at the clients, CPU time, writes and memory of the servers, and speed of
//! their disk.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::AbortHandle;

use crate::open_loop::OpenLoop;

/// Latencies in microseconds, up to two minutes, with three significant digits.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 120_000_000, 3).expect("the bounds are in order")
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Latency {
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p999: u64,
    pub max: u64,
}

impl Latency {
    pub(crate) fn of(histogram: &Histogram<u64>) -> Self {
        let at = |quantile| histogram.value_at_quantile(quantile);
        Self {
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: histogram.max(),
        }
    }
}

/// The samples that each percentile needs. With fewer, the chance exceeds 5 % that all of them are
/// below the true percentile.
const SAMPLES_MIN: [(&str, u64); 3] = [("p90", 30), ("p99", 300), ("p99.9", 3000)];

/// Ten steps for each halving of the distance to 100 %.
pub(crate) fn curve(histogram: &Histogram<u64>) -> Vec<(f64, u64)> {
    histogram
        .iter_quantiles(10)
        .map(|step| (step.percentile(), step.value_iterated_to()))
        .collect()
}

/// One run of one load on one server.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Sample {
    pub load: String,
    pub server: String,
    pub round: u32,
    pub operations: u64,
    pub errors: u64,
    /// The first error.
    pub error: Option<String>,
    /// The longest time for which a client got only errors. The latencies do not include it.
    pub gap_us: u64,
    pub seconds: f64,
    pub per_second: f64,
    pub latency_us: Latency,
    /// Percentiles and microseconds for plots, finer towards 100 %.
    pub curve: Vec<(f64, u64)>,
    /// Only for servers that were started by this process.
    pub cost: Option<Cost>,
    /// Time to write and sync a typical log record, measured just before the run.
    pub fdatasync_us: Option<Probe>,
    /// One-minute load average before the run.
    pub load_average: f64,
    /// Only for a run at a given rate.
    pub open_loop: Option<OpenLoop>,
}

impl Sample {
    /// Whether `measure` is a percentile that this run cannot support.
    pub(crate) fn has_too_few_samples_for(&self, measure: &str) -> bool {
        let mut needs = SAMPLES_MIN.into_iter();
        needs.any(|(percentile, needed)| percentile == measure && self.operations < needed)
    }

    /// Describes the errors, if there were any.
    pub(crate) fn errors_text(&self) -> Option<String> {
        let error = self.error.as_ref()?.escape_debug();
        let errors = self.errors;
        let gap_s = self.gap_us as f64 / 1e6;
        Some(format!(
            "{errors} errors, up to {gap_s:.3} s without service; the first: {error}"
        ))
    }
}

/// Describes the errors of runs, and the rates that they have not kept.
pub(crate) fn troubles(runs: &[&Sample]) -> Vec<String> {
    let has_two_servers = runs.iter().any(|run| run.server != runs[0].server);
    let mut lines = Vec::new();
    for run in runs {
        let subject = if has_two_servers {
            &run.server
        } else {
            &run.load
        };
        let shortfall = run
            .open_loop
            .and_then(|it| it.shortfall(run.latency_us.p99));
        for trouble in run.errors_text().into_iter().chain(shortfall) {
            lines.push(format!("{subject}, round {}: {trouble}", run.round + 1));
        }
    }
    lines
}

/// Cost of an operation, summed over all members of a server.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Cost {
    pub cpu_us_per_operation: f64,
    /// Not summed: the one thread that limits the rate, however many cores there are.
    pub busiest_thread_us_per_operation: f64,
    pub written_bytes_per_operation: f64,
    /// Memory of the largest member after the run.
    pub resident_bytes: u64,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Probe {
    pub p50: u64,
    pub p99: u64,
}

/// Resources that processes have used so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    cpu_us: f64,
    /// By the ID of the thread.
    thread_us: BTreeMap<u32, f64>,
    written_bytes: u64,
    resident_bytes: u64,
}

impl Usage {
    /// Sums over all processes. `None` if one of them cannot be read.
    pub(crate) fn by(pids: &[u32]) -> Option<Self> {
        let mut all = Self::default();
        for pid in pids {
            let one = Self::of(*pid)?;
            all.cpu_us += one.cpu_us;
            all.thread_us.extend(one.thread_us);
            all.written_bytes += one.written_bytes;
            all.resident_bytes = all.resident_bytes.max(one.resident_bytes);
        }
        (!pids.is_empty()).then_some(all)
    }

    fn of(pid: u32) -> Option<Self> {
        let thread_us = thread_microseconds(pid)?;
        let cpu_us = (process_nanoseconds(pid)? as f64 / 1e3).max(thread_us.values().sum());

        let io = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
        let written = io
            .lines()
            .find_map(|line| line.strip_prefix("write_bytes: "))?
            .parse()
            .ok()?;

        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let resident = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))?;
        let resident_kib: u64 = resident.trim().trim_end_matches(" kB").parse().ok()?;

        Some(Self {
            cpu_us,
            thread_us,
            written_bytes: written,
            resident_bytes: resident_kib << 10,
        })
    }

    pub(crate) fn cpu_us(&self) -> f64 {
        self.cpu_us
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    pub(crate) fn resident_bytes(&self) -> u64 {
        self.resident_bytes
    }

    /// 0 for a thread that has not started yet.
    fn thread_us(&self, id: u32) -> f64 {
        self.thread_us.get(&id).copied().unwrap_or(0.0)
    }

    pub(crate) fn since(self, before: Self, operations: u64) -> Cost {
        let operations = operations.max(1) as f64;
        let busiest_us = self
            .thread_us
            .iter()
            .map(|(id, us)| us - before.thread_us(*id))
            .fold(0.0, f64::max);

        Cost {
            cpu_us_per_operation: (self.cpu_us - before.cpu_us) / operations,
            busiest_thread_us_per_operation: busiest_us / operations,
            written_bytes_per_operation: self.written_bytes.saturating_sub(before.written_bytes)
                as f64
                / operations,
            resident_bytes: self.resident_bytes,
        }
    }
}

/// Samples the resource usage of processes while a load runs.
pub(crate) struct Meter {
    pids: Vec<u32>,
    samples: Arc<Mutex<Vec<(Instant, Usage)>>>,
    task: AbortHandle,
}

impl Meter {
    pub(crate) fn start(pids: Vec<u32>) -> Self {
        let samples = Arc::new(Mutex::new(Vec::new()));
        let sampled = samples.clone();
        let watched = pids.clone();
        let task = tokio::spawn(async move {
            while let Some(spent) = Usage::by(&watched) {
                sampled.lock().push((Instant::now(), spent));
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
        });
        Self {
            pids,
            samples,
            task: task.abort_handle(),
        }
    }

    /// Usage at two points in time. `None` if the processes are unknown.
    pub(crate) fn spent(self, from: Instant, until: Instant) -> Option<(Usage, Usage)> {
        self.task.abort();
        let mut samples = self.samples.lock().clone();
        samples.push((Instant::now(), Usage::by(&self.pids)?));
        Some((at(&samples, from)?, at(&samples, until)?))
    }
}

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Interpolates between two samples. Before the first and after the last, their values apply.
fn at(samples: &[(Instant, Usage)], time: Instant) -> Option<Usage> {
    let after = samples.partition_point(|(at, _)| *at <= time);
    let (Some((later, high)), Some(before)) = (samples.get(after), after.checked_sub(1)) else {
        return samples
            .get(after.saturating_sub(1))
            .map(|(_, spent)| spent.clone());
    };

    let (earlier, low) = &samples[before];
    let share =
        time.duration_since(*earlier).as_secs_f64() / later.duration_since(*earlier).as_secs_f64();
    let written = (high.written_bytes.saturating_sub(low.written_bytes)) as f64 * share;
    let between = |low: f64, high: f64| low + (high - low) * share;

    Some(Usage {
        cpu_us: between(low.cpu_us, high.cpu_us),
        thread_us: high
            .thread_us
            .iter()
            .map(|(id, us)| (*id, between(low.thread_us(*id), *us)))
            .collect(),
        written_bytes: low.written_bytes + written as u64,
        resident_bytes: high.resident_bytes,
    })
}

/// CPU time in ticks of 10 ms, including that of threads that have exited.
fn process_nanoseconds(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The times in user and in kernel mode are the 12th and 13th field after the name.
    let ticks = stat
        .rsplit(')')
        .next()?
        .split_whitespace()
        .skip(11)
        .take(2)
        .map(|ticks| ticks.parse::<u64>().ok());
    Some(ticks.sum::<Option<u64>>()? * 10_000_000)
}

/// CPU time of the threads that still run, which is finer than ticks.
fn thread_microseconds(pid: u32) -> Option<BTreeMap<u32, f64>> {
    let read = |task: fs::DirEntry| {
        let id = task.file_name().to_str()?.parse().ok()?;
        let schedstat = fs::read_to_string(task.path().join("schedstat")).ok()?;
        let nanoseconds: f64 = schedstat.split(' ').next()?.parse().ok()?;
        Some((id, nanoseconds / 1e3))
    };

    let tasks = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    Some(tasks.flatten().filter_map(read).collect())
}

/// Times synced writes of 2,300 bytes on the disk of the servers' logs.
pub(crate) fn probe_disk(dir: &Path) -> std::io::Result<Probe> {
    const WRITES: usize = 100;
    let path = dir.join("probe");
    let mut file = File::create(&path)?;

    let mut took = histogram();
    for _ in 0..WRITES {
        let start = Instant::now();
        file.write_all(&[b'p'; 2300])?;
        file.sync_data()?;
        took.saturating_record(micros(start.elapsed()));
    }

    fs::remove_file(&path)?;
    Ok(Probe {
        p50: took.value_at_quantile(0.5),
        p99: took.value_at_quantile(0.99),
    })
}

/// The ticks that all cores of this machine have spent so far.
#[derive(Clone, Copy)]
pub(crate) struct MachineUsage {
    idle: f64,
    all: f64,
}

impl MachineUsage {
    pub(crate) fn now() -> Option<Self> {
        let stat = fs::read_to_string("/proc/stat").ok()?;
        // user, nice, system, idle, iowait, irq, softirq and steal.
        let fields = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<f64> = fields
            .map(|ticks| ticks.parse().ok())
            .collect::<Option<_>>()?;

        Some(Self {
            idle: ticks.get(3..5)?.iter().sum(),
            all: ticks.iter().sum(),
        })
    }

    pub(crate) fn busy_since(self, before: Self) -> f64 {
        1.0 - (self.idle - before.idle) / (self.all - before.all).max(1.0)
    }
}

pub(crate) fn load_average() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ')
        .next()
        .and_then(|first| first.parse().ok())
        .unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_thread_is_that_of_the_measured_time() {
        let usage = |threads: &[(u32, f64)]| Usage {
            thread_us: threads.iter().copied().collect(),
            ..Usage::default()
        };
        let before = usage(&[(1, 900.0), (2, 10.0)]);
        let after = usage(&[(1, 910.0), (2, 60.0), (3, 40.0)]);

        assert_eq!(after.since(before, 10).busiest_thread_us_per_operation, 5.0);
    }

    #[test]
    fn usage_is_interpolated_between_samples() {
        let start = Instant::now();
        let sample = |ms: u64, cpu_us, written_bytes| {
            (
                start + Duration::from_millis(ms),
                Usage {
                    cpu_us,
                    thread_us: BTreeMap::new(),
                    written_bytes,
                    resident_bytes: ms,
                },
            )
        };
        let samples = [
            sample(0, 0.0, 0),
            sample(100, 50.0, 1000),
            sample(200, 250.0, 1000),
        ];
        let spent = |ms| at(&samples, start + Duration::from_millis(ms)).unwrap();
        assert_eq!((spent(50).cpu_us, spent(50).written_bytes), (25.0, 500));
        assert_eq!((spent(150).cpu_us, spent(150).resident_bytes), (150.0, 200));
        assert_eq!((spent(200).cpu_us, spent(900).cpu_us), (250.0, 250.0));
        let cost = spent(200).since(spent(100), 10);
        assert_eq!(
            (cost.cpu_us_per_operation, cost.written_bytes_per_operation),
            (20.0, 0.0)
        );
    }
}
