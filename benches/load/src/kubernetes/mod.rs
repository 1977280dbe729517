//! `kontiki bench api` and `kontiki bench pods`.
//!
//! Each starts its own `kontiki dev` with three servers, and prints one line per result as soon as it has it. All requests
//! go to the first server, over TLS.

mod api;
mod cluster;
mod oci_runtimes;
mod pods;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};

use crate::Progress;
use crate::measure::{Latency, histogram, micros};

/// Concurrent requests while many objects are created.
const CLIENTS: usize = 32;
const PODS: &str = "/api/v1/namespaces/default/pods";

#[derive(clap::Subcommand, Clone, Debug)]
pub(crate) enum Benchmark {
    /// Measure the API server and the scheduler in a new cluster on this machine.
    Api(Scale),
    /// Measure how fast pods start in a new cluster on this machine. Needs root.
    Pods {
        /// An image with `sleep`: a rootfs tar, docker archive or OCI layout.
        #[arg(long, value_name = "PATH")]
        image: PathBuf,
        #[command(flatten)]
        scale: Scale,
    },
}

#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct Scale {
    /// Divide all numbers of objects and requests by this, for a quick run.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    shrink: u32,
}

impl Benchmark {
    pub(crate) async fn run(&self) -> Result<()> {
        match self {
            Self::Api(scale) => api::run(*scale).await,
            Self::Pods { image, scale } => pods::run(image, *scale).await,
        }
    }
}

impl Scale {
    fn of(self, count: u32) -> u32 {
        count.div_ceil(self.shrink)
    }
}

fn pod(name: &str) -> Value {
    let requests = json!({"cpu": "10m", "memory": "16Mi"});
    let container = json!({
        "name": "main", "image": "bench", "imagePullPolicy": "Never", "command": ["sleep", "3600"],
        "resources": {"requests": requests},
    });
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "bench"}},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 0},
    })
}

/// Runs an operation `count` times in a row, and reports its latency.
async fn one_by_one(what: &str, count: u32, mut operation: impl AsyncFnMut(u32) -> Result<()>) -> Result<()> {
    let mut times = Vec::new();
    for number in 0..count {
        let start = Instant::now();
        operation(number).await?;
        times.push(start.elapsed());
    }
    report_latency(what, &times);
    Ok(())
}

fn report_latency(what: &str, times: &[Duration]) {
    let mut latencies = histogram();
    times.iter().for_each(|time| latencies.saturating_record(micros(*time)));
    let Latency { p50, p99, .. } = Latency::of(&latencies);
    report(what, format!("p50 {:.2} ms, p99 {:.2} ms", p50 as f64 / 1e3, p99 as f64 / 1e3));
}

/// Runs an operation `count` times, [`CLIENTS`] at a time.
async fn concurrently(what: &str, count: u32, operation: impl AsyncFn(u32) -> Result<()>) -> Result<()> {
    let progress = Progress::new();
    let numbers = futures::stream::iter(0..count).inspect(|number| {
        if number % 100 == 0 {
            progress.show(&format!("{what}: {number} of {count}"));
        }
    });
    let done = numbers.map(|number| operation(number)).buffer_unordered(CLIENTS).try_collect().await;
    progress.end();
    done
}

fn rate(count: u32, took: Duration) -> String {
    format!("{:.2} s, {:.0} per second", took.as_secs_f64(), f64::from(count) / took.as_secs_f64())
}

fn report(what: &str, result: String) {
    println!("{what:<46} {result}");
}
