//! Decides when a Job is over, and with which result.
//!
//! The verdict is recorded first, as `SuccessCriteriaMet` or `FailureTarget`. The Job only becomes
//! `Complete` or `Failed`, which is final, when no pod is running and all are counted.

use k8s_openapi::api::batch::v1::{JobStatus, SuccessPolicyRule};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_rules::keywords::{Keyword, RestartPolicy};

use super::failure_policy::Consequence;
use super::indexes::Indexes;
use super::status::Transition;
use super::tracking::{self, Tally};
use super::{View, event};
use crate::cluster::jobs::{ConditionType, condition};
use crate::plan::Step;

/// The API server sets this default, as Kubernetes does.
const BACKOFF_LIMIT_DEFAULT: i32 = 6;

/// How a Job is going to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Success,
    Failure,
}

/// Why a Job fails.
#[derive(Clone, Copy, Debug)]
enum FailureReason {
    PodFailurePolicy,
    BackoffLimitExceeded,
    DeadlineExceeded,
    MaxFailedIndexesExceeded,
    FailedIndexes,
}

/// A verdict, with the reason and the message for its condition.
struct Finding {
    verdict: Verdict,
    reason: &'static str,
    message: String,
}

impl Verdict {
    /// Returns the condition that records the verdict while pods may still run.
    fn interim_condition(self) -> ConditionType {
        match self {
            Self::Success => ConditionType::SuccessCriteriaMet,
            Self::Failure => ConditionType::FailureTarget,
        }
    }

    fn final_condition(self) -> ConditionType {
        match self {
            Self::Success => ConditionType::Complete,
            Self::Failure => ConditionType::Failed,
        }
    }
}

impl FailureReason {
    const ALL: [Self; 5] = [
        Self::PodFailurePolicy,
        Self::BackoffLimitExceeded,
        Self::DeadlineExceeded,
        Self::MaxFailedIndexesExceeded,
        Self::FailedIndexes,
    ];

    fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::PodFailurePolicy => "PodFailurePolicy",
            Self::BackoffLimitExceeded => "BackoffLimitExceeded",
            Self::DeadlineExceeded => "DeadlineExceeded",
            Self::MaxFailedIndexesExceeded => "MaxFailedIndexesExceeded",
            Self::FailedIndexes => "FailedIndexes",
        }
    }

    fn with_message(self, message: impl Into<String>) -> Finding {
        Finding {
            verdict: Verdict::Failure,
            reason: self.name(),
            message: message.into(),
        }
    }
}

/// Decides whether the Job is over, and records the verdict as a condition. A verdict that was
/// recorded before stands.
pub(super) fn decide(view: &View<'_>, status: &mut JobStatus, tally: &Tally) -> Option<Verdict> {
    if let Some(verdict) = recorded(status) {
        return Some(verdict);
    }

    let finding = failure(view, status, tally).or_else(|| success(view, status, tally))?;
    let transition = Transition {
        kind: finding.verdict.interim_condition(),
        is_true: true,
        reason: finding.reason,
        message: &finding.message,
    };
    transition.apply(status, view.now);
    Some(finding.verdict)
}

/// Reads the verdict from the Job's conditions.
pub(super) fn recorded(status: &JobStatus) -> Option<Verdict> {
    [Verdict::Failure, Verdict::Success]
        .into_iter()
        .find(|verdict| condition(status, verdict.interim_condition()).is_some())
}

fn failure(view: &View<'_>, status: &JobStatus, tally: &Tally) -> Option<Finding> {
    for pod in view.tracked() {
        if let Some(Consequence::FailJob { message }) = view.failure(pod) {
            return Some(FailureReason::PodFailurePolicy.with_message(message));
        }
    }

    let backoff_limit = i64::from(view.spec.backoff_limit.unwrap_or(BACKOFF_LIMIT_DEFAULT));
    if tally.failed > backoff_limit || too_many_restarts(view, backoff_limit) {
        let message = "Job has reached the specified backoff limit";
        return Some(FailureReason::BackoffLimitExceeded.with_message(message));
    }

    if deadline(view, status).is_some_and(|at| at <= view.now) {
        let message = "Job was active longer than specified deadline";
        return Some(FailureReason::DeadlineExceeded.with_message(message));
    }

    let failed_indexes = tally.failed_indexes.len();
    let failed_indexes_max = view.spec.max_failed_indexes.map(i64::from);
    if failed_indexes_max.is_some_and(|max| failed_indexes > max) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return Some(FailureReason::MaxFailedIndexesExceeded.with_message(message));
    }

    let have_all_ended = failed_indexes + tally.succeeded >= view.completions();
    (failed_indexes > 0 && have_all_ended)
        .then(|| FailureReason::FailedIndexes.with_message("Job has failed indexes"))
}

fn success(view: &View<'_>, status: &JobStatus, tally: &Tally) -> Option<Finding> {
    // As upstream, a finished Job has a start time, unless it had nothing to do.
    if status.start_time.is_none() && view.spec.completions != Some(0) {
        return None;
    }

    let met_rule = view
        .spec
        .success_policy
        .iter()
        .flat_map(|policy| &policy.rules)
        .position(|rule| is_met(rule, &tally.succeeded_indexes, view.completions()));
    if let Some(index) = met_rule {
        return Some(Finding {
            verdict: Verdict::Success,
            reason: "SuccessPolicy",
            message: format!("Matched rules at index {index}"),
        });
    }

    is_complete(view, tally).then(|| Finding {
        verdict: Verdict::Success,
        reason: "CompletionsReached",
        message: "Reached expected number of succeeded pods".to_owned(),
    })
}

/// Whether enough of the rule's indexes have succeeded. Without a count, all of them must.
fn is_met(rule: &SuccessPolicyRule, succeeded: &Indexes, completions: i64) -> bool {
    let listed = rule
        .succeeded_indexes
        .as_deref()
        .map(|text| Indexes::parse(Some(text), completions));
    let wanted = listed.as_ref().unwrap_or(succeeded);

    let in_both = wanted.len() + succeeded.len() - wanted.union(succeeded).len();
    in_both > 0 && in_both >= rule.succeeded_count.map_or(wanted.len(), i64::from)
}

/// With restartPolicy OnFailure, the agent restarts containers in place, and these restarts count
/// as failures.
fn too_many_restarts(view: &View<'_>, limit: i64) -> bool {
    let template = view.spec.template.spec.as_ref();
    if !RestartPolicy::OnFailure.is(template.and_then(|spec| spec.restart_policy.as_deref())) {
        return false;
    }

    let restarts: i64 = view
        .active()
        .filter_map(|pod| pod.status.as_ref())
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses])
        .flatten()
        .flatten()
        .map(|container| i64::from(container.restart_count))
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

/// Returns the time at which `activeDeadlineSeconds` expires.
pub(super) fn deadline(view: &View<'_>, status: &JobStatus) -> Option<Timestamp> {
    let seconds = view.spec.active_deadline_seconds?;
    let started = status.start_time.as_ref()?.0;
    (!view.is_suspended()).then(|| object::seconds_after(started, seconds))
}

/// Sets the final condition if there is a verdict, no pod is running and all are counted.
pub(super) fn finish(view: &View<'_>, status: &mut JobStatus, events: &mut Vec<Step>) {
    let Some(verdict) = recorded(status) else {
        return;
    };
    let is_idle = view.active().next().is_none() && view.terminating().next().is_none();
    if !is_idle || !tracking::are_all_counted(view, status) {
        return;
    }

    let interim = condition(status, verdict.interim_condition());
    let interim = interim.expect("a verdict is read from its condition");
    let reason = interim.reason.clone().unwrap_or_default();
    let message = interim.message.clone().unwrap_or_default();
    let transition = Transition {
        kind: verdict.final_condition(),
        is_true: true,
        reason: &reason,
        message: &message,
    };
    transition.apply(status, view.now);

    match verdict {
        Verdict::Success => {
            status.completion_time = Some(object::time(view.now));
            events.push(event(view.job, "Completed", "Job completed").into());
        }
        Verdict::Failure => {
            // Anybody who may write the status can have chosen the reason.
            let reason = FailureReason::parse(&reason).map_or("Failed", FailureReason::name);
            let mut failed = event(view.job, reason, &message);
            failed.warning = true;
            events.push(failed.into());
        }
    }
}
