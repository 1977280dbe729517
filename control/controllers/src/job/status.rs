//! Edits a Job's status, and turns it into a patch.

use k8s_openapi::api::batch::v1::{Job, JobCondition, JobStatus};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use serde_json::json;

use super::{View, count, event, retired};
use crate::cluster::jobs::{ConditionType, KIND, condition};
use crate::plan::Step;
use crate::pods;

/// The new state of a condition. An empty reason or message is left out.
pub(super) struct Transition<'a> {
    pub kind: ConditionType,
    pub is_true: bool,
    pub reason: &'a str,
    pub message: &'a str,
}

impl Transition<'_> {
    pub(super) fn apply(self, status: &mut JobStatus, now: Timestamp) {
        let unless_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());

        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|condition| condition.type_ != self.kind.name());
        conditions.push(JobCondition {
            type_: self.kind.name().into(),
            status: if self.is_true { "True" } else { "False" }.into(),
            reason: unless_empty(self.reason),
            message: unless_empty(self.message),
            last_probe_time: Some(object::time(now)),
            last_transition_time: Some(object::time(now)),
        });
    }
}

/// Sets the start time, and ends a suspension.
pub(super) fn start(view: &View<'_>, status: &mut JobStatus, events: &mut Vec<Step>) {
    if condition(status, ConditionType::Suspended).is_some() {
        let resumed = Transition {
            kind: ConditionType::Suspended,
            is_true: false,
            reason: "JobResumed",
            message: "Job resumed",
        };
        resumed.apply(status, view.now);
        events.push(event(view.job, "Resumed", "Job resumed").into());
    }

    if status.start_time.is_none() {
        status.start_time = Some(object::time(view.now));
    }
}

pub(super) fn suspend(view: &View<'_>, status: &mut JobStatus, events: &mut Vec<Step>) {
    if condition(status, ConditionType::Suspended).is_none() {
        let suspended = Transition {
            kind: ConditionType::Suspended,
            is_true: true,
            reason: "JobSuspended",
            message: "Job suspended",
        };
        suspended.apply(status, view.now);
        events.push(event(view.job, "Suspended", "Job suspended").into());
    }

    // `activeDeadlineSeconds` starts over when the Job is resumed.
    status.start_time = None;
}

/// Sets the numbers that depend only on the current pods.
pub(super) fn set_counts(view: &View<'_>, status: &mut JobStatus) {
    let active = count(view.active());
    status.active = (active != 0).then_some(active);
    status.ready = Some(count(view.active().filter(|pod| pods::is_ready(pod))));
    status.terminating = Some(count(view.terminating()));
}

/// Returns the patch that writes the status, and with it the names of `retired` pods.
pub(super) fn write(job: &Job, status: &JobStatus, retired: Option<String>) -> Step {
    let JobStatus {
        active,
        completed_indexes,
        completion_time,
        conditions,
        failed,
        failed_indexes,
        ready,
        start_time,
        succeeded,
        terminating,
        uncounted_terminated_pods,
    } = status;

    // A merge patch only removes a field that is explicitly null.
    let lists = uncounted_terminated_pods.as_ref();
    let uncounted = json!({
        "succeeded": lists.and_then(|lists| lists.succeeded.as_ref()),
        "failed": lists.and_then(|lists| lists.failed.as_ref()),
    });
    let mut patch = json!({"status": {
        "active": active,
        "completedIndexes": completed_indexes,
        "completionTime": completion_time,
        "conditions": conditions,
        "failed": failed,
        "failedIndexes": failed_indexes,
        "ready": ready,
        "startTime": start_time,
        "succeeded": succeeded,
        "terminating": terminating,
        "uncountedTerminatedPods": uncounted,
    }});

    if let Some(names) = retired {
        patch["metadata"] = json!({"annotations": {retired::ANNOTATION: names}});
    }
    object::patch(&KIND, job, Some("status"), patch).into()
}
