//! Decides when a Job is over, and with which result.
//!
//! The verdict is recorded first, as `SuccessCriteriaMet` or `FailureTarget`. The Job only becomes `Complete` or
//! `Failed`, which is final, when no pod is running and all are counted.

use k8s_openapi::api::batch::v1::JobStatus;
use k8s_openapi::jiff::Timestamp;

use super::tracking::{self, Tally};
use super::{View, condition, event, set_condition};
use crate::controllers::object;
use crate::controllers::plan::Step;
use crate::controllers::pods;

/// Decides whether the Job is over, and records the verdict as a condition. Returns its type, also if it was recorded
/// before.
pub(super) fn decide(view: &View<'_>, status: &mut JobStatus, tally: &Tally) -> Option<&'static str> {
    if condition(status, "FailureTarget").is_some() {
        return Some("FailureTarget");
    }
    if condition(status, "SuccessCriteriaMet").is_some() {
        return Some("SuccessCriteriaMet");
    }
    if let Some((reason, message)) = failure(view, status, tally) {
        set_condition(status, "FailureTarget", "True", reason, message, view.now);
        return Some("FailureTarget");
    }
    if !view.is_suspended() && is_success(view, tally) {
        let message = "Reached expected number of succeeded pods";
        set_condition(status, "SuccessCriteriaMet", "True", "CompletionsReached", message, view.now);
        return Some("SuccessCriteriaMet");
    }
    None
}

fn failure(view: &View<'_>, status: &JobStatus, tally: &Tally) -> Option<(&'static str, &'static str)> {
    let limit = i64::from(view.spec.backoff_limit.unwrap_or(6));
    if tally.failed > limit || too_many_restarts(view, limit) {
        return Some(("BackoffLimitExceeded", "Job has reached the specified backoff limit"));
    }
    if deadline(view, status).is_some_and(|at| at <= view.now) {
        return Some(("DeadlineExceeded", "Job was active longer than specified deadline"));
    }
    None
}

/// With restartPolicy OnFailure, the agent restarts containers in place, and these restarts count as failures.
fn too_many_restarts(view: &View<'_>, limit: i64) -> bool {
    let template = view.spec.template.spec.as_ref();
    if template.and_then(|s| s.restart_policy.as_deref()) != Some("OnFailure") {
        return false;
    }
    let restarts: i64 = view
        .active()
        .filter_map(|pod| pod.status.as_ref())
        .flat_map(|s| s.init_container_statuses.iter().flatten().chain(s.container_statuses.iter().flatten()))
        .map(|c| i64::from(c.restart_count))
        .sum();
    if limit == 0 { restarts > 0 } else { restarts >= limit }
}

fn is_success(view: &View<'_>, tally: &Tally) -> bool {
    match view.spec.completions {
        Some(completions) => tally.succeeded >= i64::from(completions),
        // For a work queue, one success means that the queue is empty. The other pods may finish.
        None => tally.succeeded > 0 && view.active().next().is_none(),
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
        && view.pods.iter().all(|p| !is_uncounted(view, p));
    if !is_idle || !is_counted {
        return;
    }
    if let Some(target) = condition(status, "FailureTarget").cloned() {
        let reason = target.reason.unwrap_or_default();
        let message = target.message.unwrap_or_default();
        set_condition(status, "Failed", "True", &reason, &message, view.now);
        let reason = if reason == "DeadlineExceeded" { "DeadlineExceeded" } else { "BackoffLimitExceeded" };
        events.push(event(view.job, true, reason, message));
    } else if let Some(target) = condition(status, "SuccessCriteriaMet").cloned() {
        let reason = target.reason.unwrap_or_default();
        let message = target.message.unwrap_or_default();
        set_condition(status, "Complete", "True", &reason, &message, view.now);
        status.completion_time = Some(object::time(view.now));
        events.push(event(view.job, false, "Completed", "Job completed"));
    }
}

/// Whether a finished pod is not in the status yet, because the list of uncounted pods was full.
fn is_uncounted(view: &View<'_>, pod: &k8s_openapi::api::core::v1::Pod) -> bool {
    use crate::controllers::object::Object;
    let finished = pods::is_finished(pod) || tracking::has_failed(view, pod);
    finished && pod.has_finalizer(super::FINALIZER) && !(view.is_indexed() && pods::phase(pod) == "Succeeded")
}
