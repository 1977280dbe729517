//! One cluster's turn at one load: the namespace that it works in, and the instruments that it
//! measures with.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, TryStreamExt as _};
use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::clean_up::LABEL;
use super::client::{Client, WAIT_TIMEOUT, is_not_found};
use super::cluster::Cluster;
use super::results::{Figure, Line, Run};
use crate::measure::{Latency, Usage, histogram, micros};
use crate::progress::Progress;

/// Concurrent requests while many objects are written or read.
pub(crate) const CLIENTS: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A cluster has settled when it uses less than this share of a core.
const SETTLED_CORES: f64 = 0.3;
const SETTLE_INTERVAL_MS: u32 = 250;
const SETTLE_INTERVALS_MAX: u32 = 20;

pub(crate) struct Turn<'a> {
    pub cluster: &'a Cluster,
    pub client: &'a Client,
    /// Of the namespace, and the start of the names of all objects outside it. No two turns have
    /// the same.
    pub name: String,
    /// The value of [`LABEL`], the same in all turns.
    pub owner: &'a str,
    pub shrink: Shrink,
    pub run: Record,
    /// Whether each line is printed as soon as it is measured.
    pub is_printing: bool,
    /// Whether no other cluster takes turns with this one.
    pub is_alone: bool,
}

/// Divides numbers of objects and requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shrink(pub u32);

/// The results so far, shared with the tasks of simulated nodes.
#[derive(Clone, Default)]
pub(crate) struct Record(pub Rc<RefCell<Run>>);

/// The time, and what each process of the control plane has used until then.
pub(crate) struct Reading {
    at: Instant,
    usage: Vec<Usage>,
}

impl Shrink {
    pub(crate) fn of(self, count: u32) -> u32 {
        count.div_ceil(self.0)
    }

    pub(crate) fn millis(self, milliseconds: u32) -> Duration {
        Duration::from_millis(self.of(milliseconds).into())
    }
}

impl Record {
    pub(crate) fn count_error(&self, error: &anyhow::Error) {
        let mut run = self.0.borrow_mut();
        run.errors += 1;
        run.error.get_or_insert_with(|| format!("{error:#}"));
    }
}

impl Turn<'_> {
    /// Creates the namespace, and waits until it admits pods.
    pub(crate) async fn open(&self) -> Result<()> {
        self.client
            .create(
                "/api/v1/namespaces",
                &json!({"metadata": self.metadata(&self.name)}),
            )
            .await?;
        let account = self.path("serviceaccounts/default");
        poll("the namespace's service account", async || {
            match self.client.get(&account).await {
                Err(error) if is_not_found(&error) => Ok(false),
                result => result.map(|()| true),
            }
        })
        .await
    }

    /// For an object outside the namespace. Cleaning up finds it by its label.
    pub(crate) fn metadata(&self, name: &str) -> Value {
        json!({"name": name, "labels": {LABEL: self.owner}})
    }

    /// Selects the objects that have [`Self::metadata`].
    pub(crate) fn selector(&self) -> String {
        format!("labelSelector={LABEL}%3D{}", self.owner)
    }

    /// The path of a resource of the core group in the namespace.
    pub(crate) fn path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.name)
    }

    pub(crate) fn report(
        &self,
        what: impl Into<String>,
        figures: impl IntoIterator<Item = Figure>,
    ) {
        let line = Line {
            what: what.into(),
            figures: figures.into_iter().collect(),
        };
        if line.figures.is_empty() {
            return;
        }
        if self.is_printing {
            line.print();
        }
        self.run.0.borrow_mut().results.push(line);
    }

    pub(crate) fn reading(&self) -> Result<Reading> {
        Reading::of(self.cluster)
    }

    pub(crate) async fn settle(&self) -> Result<()> {
        settle(self.cluster, self.shrink).await
    }

    /// Runs an operation `count` times in a row, and reports its latency.
    pub(crate) async fn one_by_one(
        &self,
        what: &str,
        count: u32,
        mut operation: impl AsyncFnMut(u32) -> Result<()>,
    ) -> Result<()> {
        let mut times = Vec::new();
        for number in 0..count {
            let start = Instant::now();
            operation(number).await?;
            times.push(start.elapsed());
        }
        self.report(what, latency_of(&times));
        Ok(())
    }

    /// Runs an operation `count` times with [`CLIENTS`] clients. Failures are counted, and are no
    /// part of the figures.
    pub(crate) async fn throughput(
        &self,
        what: &str,
        count: u32,
        operation: impl AsyncFn(u32) -> Result<()>,
    ) -> Result<()> {
        self.settle().await?;
        let latencies = RefCell::new(histogram());
        let before = self.reading()?;
        concurrently(what, count, async |number| {
            let start = Instant::now();
            match operation(number).await {
                Ok(()) => latencies
                    .borrow_mut()
                    .saturating_record(micros(start.elapsed())),
                Err(error) => self.run.count_error(&error),
            }
            Ok(())
        })
        .await?;

        let after = self.reading()?;
        let latencies = latencies.into_inner();
        if latencies.is_empty() {
            anyhow::bail!(
                "no request succeeded: {}",
                self.run.0.borrow().error.as_deref().unwrap_or_default()
            );
        }

        let done = latencies.len() as f64;
        let rate = Figure::rate("rate", done / after.seconds_since(&before));
        self.report(
            what,
            [rate]
                .into_iter()
                .chain(latency(&latencies))
                .chain(after.cpu_each(&before, done)),
        );
        Ok(())
    }

    /// Reports the time since `before`, in which `count` things were done.
    pub(crate) fn report_time(
        &self,
        what: impl Into<String>,
        count: u32,
        before: &Reading,
    ) -> Result<()> {
        let after = self.reading()?;
        let count = f64::from(count);
        let seconds = after.seconds_since(before);
        let figures = [
            Figure::cost("time", seconds, "s"),
            Figure::rate("rate", count / seconds),
            Figure::cost("each", seconds * 1e3 / count, "ms"),
        ];
        self.report(
            what,
            figures.into_iter().chain(after.cpu_each(before, count)),
        );
        Ok(())
    }

    pub(crate) fn report_memory(&self, what: impl Into<String>) -> Result<()> {
        let reading = self.reading()?;
        let largest = reading
            .usage
            .iter()
            .map(|usage| usage.resident_bytes())
            .max();
        let all = reading
            .resident_bytes()
            .map(|bytes| Figure::cost("all", bytes / 1e6, "MB"));
        self.report(
            what,
            all.into_iter()
                .chain(largest.map(|bytes| Figure::cost("largest", bytes as f64 / 1e6, "MB"))),
        );
        Ok(())
    }
}

/// All figures are sums over the processes, and `None` if those are unknown.
impl Reading {
    fn of(cluster: &Cluster) -> Result<Self> {
        let usage =
            |pid: &u32| Usage::by(&[*pid]).with_context(|| format!("process {pid} has exited"));
        Ok(Self {
            usage: cluster.servers.iter().map(usage).collect::<Result<_>>()?,
            at: Instant::now(),
        })
    }

    fn sum(&self, of: fn(&Usage) -> f64) -> Option<f64> {
        (!self.usage.is_empty()).then(|| self.usage.iter().map(of).sum())
    }

    fn resident_bytes(&self) -> Option<f64> {
        self.sum(|usage| usage.resident_bytes() as f64)
    }

    fn rise(&self, before: &Self, of: fn(&Usage) -> f64) -> Option<f64> {
        Some((self.sum(of)? - before.sum(of)?).max(0.0))
    }

    pub(crate) fn seconds_since(&self, before: &Self) -> f64 {
        self.at.duration_since(before.at).as_secs_f64()
    }

    pub(crate) fn cores_since(&self, before: &Self) -> Option<f64> {
        Some(self.rise(before, Usage::cpu_us)? / 1e6 / self.seconds_since(before))
    }

    pub(crate) fn cpu_each(&self, before: &Self, count: f64) -> Option<Figure> {
        Some(Figure::cost(
            "CPU each",
            self.rise(before, Usage::cpu_us)? / count,
            "µs",
        ))
    }

    pub(crate) fn memory_each(&self, before: &Self, count: u32) -> Option<Figure> {
        let bytes = self.rise(before, |usage| usage.resident_bytes() as f64)?;
        Some(Figure::cost(
            "memory each",
            bytes / 1e3 / f64::from(count),
            "kB",
        ))
    }

    /// The use of CPU and disk since `before`.
    pub(crate) fn steady_use(&self, before: &Self) -> Vec<Figure> {
        let cpu = self
            .cores_since(before)
            .map(|cores| Figure::cost("CPU", cores * 100.0, "% of a core"));
        let bytes = self.rise(before, |usage| usage.written_bytes() as f64);
        let written = bytes
            .map(|bytes| Figure::cost("written", bytes / 1e3 / self.seconds_since(before), "kB/s"));
        cpu.into_iter().chain(written).collect()
    }
}

/// Waits a few seconds at most for the cluster to finish what earlier steps have left it to do.
pub(crate) async fn settle(cluster: &Cluster, shrink: Shrink) -> Result<()> {
    for _ in 0..shrink.of(SETTLE_INTERVALS_MAX) {
        let before = Reading::of(cluster)?;
        tokio::time::sleep(shrink.millis(SETTLE_INTERVAL_MS)).await;
        if Reading::of(cluster)?
            .cores_since(&before)
            .is_none_or(|cores| cores < SETTLED_CORES)
        {
            break;
        }
    }
    Ok(())
}

pub(crate) fn latency_of(times: &[Duration]) -> [Figure; 2] {
    let mut latencies = histogram();
    times
        .iter()
        .for_each(|time| latencies.saturating_record(micros(*time)));
    latency(&latencies)
}

fn latency(latencies: &Histogram<u64>) -> [Figure; 2] {
    let Latency { p50, p99, .. } = Latency::of(latencies);
    [
        Figure::cost("p50", p50 as f64 / 1e3, "ms"),
        Figure::cost("p99", p99 as f64 / 1e3, "ms"),
    ]
}

/// Runs an operation `count` times, [`CLIENTS`] at a time, until the first failure.
pub(crate) async fn concurrently(
    what: &str,
    count: u32,
    operation: impl AsyncFn(u32) -> Result<()>,
) -> Result<()> {
    let progress = Progress::new();
    let numbers = futures::stream::iter(0..count).inspect(|number| {
        if number % 100 == 0 {
            progress.show(&format!("{what}: {number} of {count}"));
        }
    });
    let done = numbers
        .map(|number| operation(number))
        .buffer_unordered(CLIENTS)
        .try_collect()
        .await;
    progress.end();
    done
}

/// Waits for a condition that is no part of a measurement.
pub(crate) async fn poll(what: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !condition().await? {
        anyhow::ensure!(Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
