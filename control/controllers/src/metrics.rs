//! The metrics of upstream's work queues. The controllers share one queue here, so each counts its
//! own keys in it.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::time::Instant;

use kontiki_encodings::metrics::{Metric, Page, exponential};

use super::queue::Observer;
use crate::queue::WorkKey;

const BOUNDS_S: [f64; 10] = exponential(10e-9, 10.0);

static ADDS: Metric<1> = Metric::counter(
    "workqueue_adds_total",
    "Keys that a controller has queued.",
    ["name"],
);
static DEPTH: Metric<1> = Metric::gauge(
    "workqueue_depth",
    "Keys that wait for a controller.",
    ["name"],
);
static RETRIES: Metric<1> = Metric::counter(
    "workqueue_retries_total",
    "Reconciles that have failed.",
    ["name"],
);
static WAIT: Metric<1> = Metric::histogram(
    "workqueue_queue_duration_seconds",
    "Time that a key waits in the queue.",
    ["name"],
    &BOUNDS_S,
);
static WORK: Metric<1> = Metric::histogram(
    "workqueue_work_duration_seconds",
    "Time of a reconcile and its requests.",
    ["name"],
    &BOUNDS_S,
);

pub fn write(page: &mut Page) {
    [&ADDS, &DEPTH, &RETRIES, &WAIT, &WORK]
        .iter()
        .for_each(|metric| metric.write(page));
}

/// Follows each key from the queue to the end of its reconcile.
#[derive(Debug)]
pub(super) struct QueueMetrics {
    /// The names, by the index of the controller.
    names: Vec<&'static str>,
    /// When a key was queued, and then when its reconcile began.
    since: HashMap<WorkKey, Instant>,
}

impl QueueMetrics {
    pub(super) fn new(names: Vec<&'static str>) -> Self {
        for name in &names {
            [&ADDS, &DEPTH, &RETRIES]
                .iter()
                .for_each(|metric| metric.add([name], 0.0));
        }
        Self {
            names,
            since: HashMap::new(),
        }
    }

    pub(super) fn started(&mut self, work: &WorkKey) {
        let Some(since) = self.since.get_mut(work) else {
            return;
        };
        let name = self.names[work.0];
        let now = Instant::now();
        DEPTH.add([name], -1.0);
        WAIT.observe([name], (now - std::mem::replace(since, now)).as_secs_f64());
    }
}

impl Observer<WorkKey> for QueueMetrics {
    fn queued(&mut self, work: &WorkKey) {
        ADDS.add([self.names[work.0]], 1.0);
        DEPTH.add([self.names[work.0]], 1.0);
        self.since.insert(work.clone(), Instant::now());
    }

    fn done(&mut self, work: &WorkKey, has_failed: bool) {
        let Some(since) = self.since.remove(work) else {
            return;
        };
        WORK.observe([self.names[work.0]], since.elapsed().as_secs_f64());
        if has_failed {
            RETRIES.add([self.names[work.0]], 1.0);
        }
    }
}

/// A server that no longer leads has no queue.
impl Drop for QueueMetrics {
    fn drop(&mut self) {
        DEPTH.clear();
    }
}
