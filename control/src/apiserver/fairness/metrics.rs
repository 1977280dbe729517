//! The metrics `apiserver_flowcontrol_*` that upstream has declared beta.
//!
//! Each schema has its own numbers, so a request looks up no labels, and the series of a deleted
//! schema go with it.

use std::time::Duration;

use kontiki_encodings::metrics::{Kind, Page};

use super::Configuration;

const WAIT_BOUNDS_S: [f64; 13] = [
    0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0,
];

/// Why a request got no seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The request's level has no queues.
    ConcurrencyLimit,
    QueueFull,
    /// The request has waited too long, for us or for its client.
    TimeOut,
}

const REASONS: [(Rejection, &str); 3] = [
    (Rejection::ConcurrencyLimit, "concurrency-limit"),
    (Rejection::QueueFull, "queue-full"),
    (Rejection::TimeOut, "time-out"),
];

/// The requests of a schema.
#[derive(Clone, Default)]
pub(crate) struct Counts {
    pub waiting: u64,
    pub executing: u64,
    dispatched: Waits,
    rejected: Waits,
    reasons: [u64; REASONS.len()],
}

impl Counts {
    pub(crate) fn dispatch(&mut self, waited: Duration) {
        self.dispatched.observe(waited);
    }

    pub(crate) fn reject(&mut self, reason: Rejection, waited: Duration) {
        self.rejected.observe(waited);
        self.reasons[reason as usize] += 1;
    }
}

#[derive(Clone, Default)]
struct Waits {
    /// Cumulative.
    buckets: [u64; WAIT_BOUNDS_S.len()],
    sum_s: f64,
    count: u64,
}

impl Waits {
    fn observe(&mut self, waited: Duration) {
        let waited_s = waited.as_secs_f64();
        for (bucket, bound_s) in self.buckets.iter_mut().zip(WAIT_BOUNDS_S) {
            *bucket += u64::from(waited_s <= bound_s);
        }
        self.sum_s += waited_s;
        self.count += 1;
    }
}

impl Configuration {
    pub(crate) fn write_metrics(&self, page: &mut Page) {
        let name = |suffix: &str| format!("apiserver_flowcontrol_{suffix}");
        page.family(&name("nominal_limit_seats"), "Seats of a priority level.");
        for level in self.levels.values() {
            page.add(&[("priority_level", &level.name)], level.seats as f64);
        }

        let mut series = Vec::new();
        for schema in &self.schemas {
            let labels = [
                ("flow_schema", &*schema.name),
                ("priority_level", schema.level_name()),
            ];
            series.push((labels, schema.counts.lock().clone()));
        }

        let mut family = |suffix, help, read: fn(&Counts) -> u64| {
            page.family(&name(suffix), help);
            for (labels, counts) in &series {
                page.add(labels, read(counts) as f64);
            }
        };
        family(
            "dispatched_requests_total",
            "Requests that have started.",
            |counts| counts.dispatched.count,
        );
        family(
            "current_inqueue_requests",
            "Requests that wait.",
            |counts| counts.waiting,
        );
        family(
            "current_executing_requests",
            "Requests on seats.",
            |counts| counts.executing,
        );
        family("current_executing_seats", "Seats in use.", |counts| {
            counts.executing
        });

        page.family(
            &name("rejected_requests_total"),
            "Requests that got no seat.",
        );
        for ([schema, level], counts) in &series {
            for (reason, label) in REASONS {
                let count = counts.reasons[reason as usize];
                page.add(&[*schema, *level, ("reason", label)], count as f64);
            }
        }

        page.family_of_kind(
            &name("request_wait_duration_seconds"),
            Kind::Histogram,
            "How long requests have waited for a seat.",
        );
        for ([schema, level], counts) in &series {
            for (execute, waits) in [("true", &counts.dispatched), ("false", &counts.rejected)] {
                if waits.count > 0 {
                    let labels = [("execute", execute), *schema, *level];
                    let buckets = WAIT_BOUNDS_S.into_iter().zip(waits.buckets);
                    page.add_histogram(&labels, buckets, waits.sum_s, waits.count);
                }
            }
        }
    }
}
