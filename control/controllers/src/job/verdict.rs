//! Decides when a Job is over, and with which result.
//!
//! The verdict is recorded first, as `SuccessCriteriaMet` or `FailureTarget`. The Job only becomes
//! `Complete` or `Failed`, which is final, when no pod is running and all are counted.

use k8s_openapi::api::batch::v1::{JobStatus, SuccessPolicyRule};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;

use super::failure_policy::Consequence;
use super::indexes::Indexes;
use super::tracking::{self, Tally};
use super::{View, event, set_condition};
use crate::cluster::jobs::condition;
use crate::plan::Step;

const FAILURES: [&str; 5] = [
    "PodFailurePolicy",
    "BackoffLimitExceeded",
    "DeadlineExceeded",
    "MaxFailedIndexesExceeded",
    "FailedIndexes",
];

/// Decides whether the Job is over, and records the verdict as a condition. Returns its type, also
/// if it was recorded before.
pub(super) fn decide(
    view: &View<'_>,
    status: &mut JobStatus,
    tally: &Tally,
) -> Option<&'static str> {
    if recorded(status).is_none() {
        if let Some((reason, message)) = failure(view, status, tally) {
            set_condition(status, "FailureTarget", "True", reason, &message, view.now);
        } else if may_succeed(view, status)
            && let Some((reason, message)) = success(view, tally)
        {
            set_condition(
                status,
                "SuccessCriteriaMet",
                "True",
                reason,
                &message,
                view.now,
            );
        }
    }
    recorded(status)
}

/// As upstream, a finished Job has a start time, unless it had nothing to do.
fn may_succeed(view: &View<'_>, status: &JobStatus) -> bool {
    status.start_time.is_some() || view.spec.completions == Some(0)
}

/// The type of the condition that holds the verdict.
pub(super) fn recorded(status: &JobStatus) -> Option<&'static str> {
    ["FailureTarget", "SuccessCriteriaMet"]
        .into_iter()
        .find(|kind| condition(status, kind).is_some())
}

/// The reason, one of [`FAILURES`], and the message.
fn failure(view: &View<'_>, status: &JobStatus, tally: &Tally) -> Option<(&'static str, String)> {
    for pod in view.tracked() {
        if let Some(Consequence::FailJob { message }) = view.failure(pod) {
            return Some(("PodFailurePolicy", message));
        }
    }

    let limit = i64::from(view.spec.backoff_limit.unwrap_or(6));
    let failed_indexes = tally.failed_indexes.len();
    let (reason, message) = if tally.failed > limit || too_many_restarts(view, limit) {
        (
            "BackoffLimitExceeded",
            "Job has reached the specified backoff limit",
        )
    } else if deadline(view, status).is_some_and(|at| at <= view.now) {
        (
            "DeadlineExceeded",
            "Job was active longer than specified deadline",
        )
    } else if view
        .spec
        .max_failed_indexes
        .is_some_and(|most| failed_indexes > most.into())
    {
        (
            "MaxFailedIndexesExceeded",
            "Job has exceeded the specified maximal number of failed indexes",
        )
    } else if failed_indexes > 0 && failed_indexes + tally.succeeded >= view.completions() {
        ("FailedIndexes", "Job has failed indexes")
    } else {
        return None;
    };
    Some((reason, message.to_owned()))
}

fn success(view: &View<'_>, tally: &Tally) -> Option<(&'static str, String)> {
    let mut rules = view
        .spec
        .success_policy
        .iter()
        .flat_map(|policy| &policy.rules);
    if let Some(index) =
        rules.position(|rule| is_met(rule, &tally.succeeded_indexes, view.completions()))
    {
        return Some(("SuccessPolicy", format!("Matched rules at index {index}")));
    }

    is_complete(view, tally).then(|| {
        (
            "CompletionsReached",
            "Reached expected number of succeeded pods".to_owned(),
        )
    })
}

/// Whether enough of the rule's indexes have succeeded. Without a count, all of them must.
fn is_met(rule: &SuccessPolicyRule, succeeded: &Indexes, completions: i64) -> bool {
    let wanted = rule
        .succeeded_indexes
        .as_deref()
        .map(|text| Indexes::parse(Some(text), completions));
    let wanted = wanted.as_ref().unwrap_or(succeeded);
    let in_both = wanted.len() + succeeded.len() - wanted.union(succeeded).len();
    in_both > 0 && in_both >= rule.succeeded_count.map_or(wanted.len(), i64::from)
}

/// With restartPolicy OnFailure, the agent restarts containers in place, and these restarts count
/// as failures.
fn too_many_restarts(view: &View<'_>, limit: i64) -> bool {
    let template = view.spec.template.spec.as_ref();
    if template.and_then(|s| s.restart_policy.as_deref()) != Some("OnFailure") {
        return false;
    }

    let restarts: i64 = view
        .active()
        .filter_map(|pod| pod.status.as_ref())
        .flat_map(|s| {
            s.init_container_statuses
                .iter()
                .flatten()
                .chain(s.container_statuses.iter().flatten())
        })
        .map(|c| i64::from(c.restart_count))
        .sum();
    // As upstream, restarts only have to reach the limit, while failed pods have to exceed it.
    if limit == 0 {
        restarts > 0
    } else {
        restarts >= limit
    }
}

fn is_complete(view: &View<'_>, tally: &Tally) -> bool {
    match view.spec.completions {
        Some(completions) => tally.succeeded >= i64::from(completions),
        // For a work queue, one success means that the queue is empty. The other pods may finish,
        // unless a suspension stops them.
        None => tally.succeeded > 0 && (view.is_suspended() || view.active().next().is_none()),
    }
}

/// When `activeDeadlineSeconds` expires.
pub(super) fn deadline(view: &View<'_>, status: &JobStatus) -> Option<Timestamp> {
    let seconds = view.spec.active_deadline_seconds?;
    let started = status.start_time.as_ref()?.0;
    (!view.is_suspended()).then(|| object::seconds_after(started, seconds))
}

/// Sets the final condition if there is a verdict, no pod is running and all are counted.
pub(super) fn finish(view: &View<'_>, status: &mut JobStatus, events: &mut Vec<Step>) {
    let is_idle = view.active().next().is_none() && view.terminating().next().is_none();
    let uncounted = status.uncounted_terminated_pods.as_ref();
    let is_counted = uncounted.is_none_or(|u| u.succeeded.is_none() && u.failed.is_none())
        && view.tracked().all(|p| !tracking::needs_counting(view, p));
    if !is_idle || !is_counted {
        return;
    }

    if let Some(target) = condition(status, "FailureTarget").cloned() {
        let reason = target.reason.unwrap_or_default();
        let message = target.message.unwrap_or_default();
        set_condition(status, "Failed", "True", &reason, &message, view.now);
        // An Event's reason is a static string.
        let reason = FAILURES
            .into_iter()
            .find(|known| *known == reason)
            .unwrap_or("Failed");
        events.push(event(view.job, true, reason, message));
    } else if let Some(target) = condition(status, "SuccessCriteriaMet").cloned() {
        let reason = target.reason.unwrap_or_default();
        let message = target.message.unwrap_or_default();
        set_condition(status, "Complete", "True", &reason, &message, view.now);
        status.completion_time = Some(object::time(view.now));
        events.push(event(view.job, false, "Completed", "Job completed"));
    }
}
