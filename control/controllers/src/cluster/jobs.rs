//! Reads which pods a Job tracks, and whether it has finished.

use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::selector::LabelSelector;
use kontiki_rules::keywords::{ConditionStatus, Keyword};

pub(crate) const KIND: Resource = Resource::JOB;

/// Prevents the removal of a pod before it is counted.
pub(crate) const FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// The name under which pods that have been orphaned are reconciled.
pub(crate) const NO_JOB: &str = "";

/// The type of a Job's condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConditionType {
    Suspended,
    SuccessCriteriaMet,
    FailureTarget,
    Complete,
    Failed,
}

impl ConditionType {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Suspended => "Suspended",
            Self::SuccessCriteriaMet => "SuccessCriteriaMet",
            Self::FailureTarget => "FailureTarget",
            Self::Complete => "Complete",
            Self::Failed => "Failed",
        }
    }
}

/// Returns the key whose reconcile removes the pod's finalizer, or `None` without a finalizer.
pub(crate) fn tracker(pod: &Pod) -> Option<Key> {
    pod.has_finalizer(FINALIZER).then(|| {
        pod.controlled_by(&KIND)
            .unwrap_or_else(|| Key::new(pod.namespace(), NO_JOB))
    })
}

pub(crate) fn spec(job: &Job) -> &JobSpec {
    static NONE: std::sync::LazyLock<JobSpec> = std::sync::LazyLock::new(JobSpec::default);
    job.spec.as_ref().unwrap_or(&NONE)
}

/// Returns the condition of this type if it is true.
pub(crate) fn condition(status: &JobStatus, kind: ConditionType) -> Option<&JobCondition> {
    status.conditions.iter().flatten().find(|condition| {
        condition.type_ == kind.name() && ConditionStatus::True.is(&condition.status)
    })
}

/// Returns the final condition of a Job that has finished.
pub(crate) fn finished(status: &JobStatus) -> Option<&JobCondition> {
    condition(status, ConditionType::Complete).or_else(|| condition(status, ConditionType::Failed))
}

/// Returns the selector by which the Job claims pods, or `None` if it claims none.
pub(crate) fn selector(job: &Job) -> Option<LabelSelector> {
    if job.is_terminating() || job.status.as_ref().and_then(finished).is_some() {
        return None;
    }
    LabelSelector::of_object(spec(job).selector.as_ref()?).filter(|selector| !selector.is_empty())
}
