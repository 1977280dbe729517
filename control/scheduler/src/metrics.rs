//! The scheduler's metrics, with upstream's names and buckets.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_encodings::metrics::{Metric, Page, exponential};

use super::queue::{Attempt, Pending};

const ATTEMPT_BOUNDS_S: [f64; 15] = exponential(0.001, 2.0);
/// Later attempts share a series, as upstream's do.
const ATTEMPTS_LABEL_MAX: u32 = 15;

static ATTEMPTS: Metric<2> = Metric::counter(
    "scheduler_schedule_attempts_total",
    "Attempts to schedule a pod.",
    ["profile", "result"],
);
static ATTEMPT: Metric<2> = Metric::histogram(
    "scheduler_scheduling_attempt_duration_seconds",
    "Time of an attempt, with the binding.",
    ["profile", "result"],
    &ATTEMPT_BOUNDS_S,
);
pub(super) static ALGORITHM: Metric<0> = Metric::histogram(
    "scheduler_scheduling_algorithm_duration_seconds",
    "Time to choose a node.",
    [],
    &ATTEMPT_BOUNDS_S,
);
static POD: Metric<1> = Metric::histogram(
    "scheduler_pod_scheduling_sli_duration_seconds",
    "Time from a pod's arrival in the queue to its binding.",
    ["attempts"],
    &exponential::<20>(0.01, 2.0),
);
pub(super) static PREEMPTIONS: Metric<0> = Metric::counter(
    "scheduler_preemption_attempts_total",
    "Attempts to make room for a pod.",
    [],
);
pub(super) static PENDING: Metric<1> = Metric::gauge(
    "scheduler_pending_pods",
    "Pods that wait for a node.",
    ["queue"],
);

pub fn write(page: &mut Page) {
    ATTEMPTS.write(page);
    ATTEMPT.write(page);
    ALGORITHM.write(page);
    POD.write(page);
    PREEMPTIONS.write(page);
    PENDING.write(page);
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Scheduled,
    Unschedulable,
    Error,
}

/// The pod's `schedulerName` is a safe label, because only pods of the configured profiles are
/// attempted.
pub(super) fn attempted(pod: &Pod, attempt: Option<Attempt>, outcome: Outcome, now: Timestamp) {
    let Some(Attempt {
        added_at,
        started_at,
        number,
    }) = attempt
    else {
        return;
    };

    let profile = crate::profile::scheduler_name(pod);
    let result = match outcome {
        Outcome::Scheduled => "scheduled",
        Outcome::Unschedulable => "unschedulable",
        Outcome::Error => "error",
    };

    ATTEMPTS.add([profile, result], 1.0);
    ATTEMPT.observe(
        [profile, result],
        now.duration_since(started_at).as_secs_f64(),
    );

    if outcome == Outcome::Scheduled {
        let attempts = if number < ATTEMPTS_LABEL_MAX {
            number.to_string()
        } else {
            format!("{ATTEMPTS_LABEL_MAX}+")
        };
        POD.observe([&attempts], now.duration_since(added_at).as_secs_f64());
    }
}

pub(super) fn set_pending(
    Pending {
        active,
        backoff,
        unschedulable,
    }: Pending,
) {
    for (queue, count) in [
        ("active", active),
        ("backoff", backoff),
        ("unschedulable", unschedulable),
    ] {
        PENDING.set([queue], count as f64);
    }
}
