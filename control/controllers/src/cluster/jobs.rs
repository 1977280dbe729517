//! Reads which pods a Job tracks, and whether it has finished.

use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::selector::LabelSelector;

pub(crate) const KIND: Resource = Resource::JOB;

/// Prevents the removal of a pod before it is counted.
pub(crate) const FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// The name under which pods that have been orphaned are reconciled.
pub(crate) const NO_JOB: &str = "";

/// The key under which the pod's finalizer is removed, if it has one.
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

pub(crate) fn condition<'a>(status: &'a JobStatus, kind: &str) -> Option<&'a JobCondition> {
    status
        .conditions
        .iter()
        .flatten()
        .find(|c| c.type_ == kind && c.status == "True")
}

pub(crate) fn finished(status: &JobStatus) -> Option<&JobCondition> {
    condition(status, "Complete").or_else(|| condition(status, "Failed"))
}

/// `None` if the Job claims no pods.
pub(crate) fn selector(job: &Job) -> Option<LabelSelector> {
    if job.is_terminating() || job.status.as_ref().and_then(finished).is_some() {
        return None;
    }
    LabelSelector::of_object(spec(job).selector.as_ref()?).filter(|selector| !selector.is_empty())
}
