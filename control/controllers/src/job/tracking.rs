//! Counts finished pods exactly once.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::{JobStatus, UncountedTerminatedPods};
use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::action::Action;
use kontiki_informers::object::{self, Object};
use kontiki_informers::resource::Resource;

use super::failure_policy::Consequence;
use super::indexes::{self, Indexes};
use super::{View, retries, verdict};
use crate::cluster::jobs::FINALIZER;
use crate::garbage_collector::FOREGROUND;
use crate::plan::Step;
use crate::pods::Phase;
use crate::{limits, pods};

/// The totals of a Job, including the pods that are yet to be moved to its counters.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub succeeded: i64,
    pub failed: i64,
    pub succeeded_indexes: Indexes,
    pub failed_indexes: Indexes,
    /// The uids of pods whose failure is not counted until their successor exists. See
    /// [`retries`].
    held: BTreeSet<String>,
}

impl Tally {
    /// Whether the index still needs a pod.
    pub(super) fn is_open(&self, view: &View<'_>, index: i64) -> bool {
        index < view.completions()
            && !self.succeeded_indexes.contains(index)
            && !self.failed_indexes.contains(index)
    }
}

/// The uids in `status.uncountedTerminatedPods`, where a missing list is an empty one.
struct Uncounted {
    succeeded: Vec<String>,
    failed: Vec<String>,
}

impl Uncounted {
    fn of(status: &JobStatus) -> Self {
        let lists = status.uncounted_terminated_pods.clone().unwrap_or_default();
        Self {
            succeeded: lists.succeeded.unwrap_or_default(),
            failed: lists.failed.unwrap_or_default(),
        }
    }

    fn contains(&self, pod: &Pod) -> bool {
        let mut uids = self.succeeded.iter().chain(&self.failed);
        uids.any(|uid| uid == pod.uid())
    }
}

impl From<Uncounted> for UncountedTerminatedPods {
    fn from(Uncounted { succeeded, failed }: Uncounted) -> Self {
        Self {
            succeeded: (!succeeded.is_empty()).then_some(succeeded),
            failed: (!failed.is_empty()).then_some(failed),
        }
    }
}

/// Moves pods without finalizer to the counters, and lists newly finished ones as uncounted.
pub(super) fn count(view: &View<'_>, status: &mut JobStatus) -> Tally {
    let mut uncounted = Uncounted::of(status);
    let tracked: BTreeSet<&str> = view.tracked().map(|pod| pod.uid()).collect();
    let mut succeeded = status.succeeded.unwrap_or(0);
    let mut failed = status.failed.unwrap_or(0);
    succeeded += remove_released(&mut uncounted.succeeded, &tracked);
    failed += remove_released(&mut uncounted.failed, &tracked);

    let mut tally = Tally::default();
    if view.is_indexed() {
        tally = count_indexes(view, status);
        succeeded = i32::try_from(tally.succeeded_indexes.len()).unwrap_or(i32::MAX);
    }
    track_finished(view, &mut uncounted, &tally);

    tally.succeeded = i64::from(succeeded) + uncounted.succeeded.len() as i64;
    tally.failed =
        i64::from(failed) + uncounted.failed.len() as i64 + held_failures(view, &uncounted, &tally);

    status.succeeded = (succeeded != 0).then_some(succeeded);
    status.failed = (failed != 0).then_some(failed);
    status.uncounted_terminated_pods = Some(uncounted.into());
    tally
}

/// Removes the uids of pods that have lost their finalizer, and returns their number.
fn remove_released(uids: &mut Vec<String>, tracked: &BTreeSet<&str>) -> i32 {
    super::count(uids.extract_if(.., |uid| !tracked.contains(uid.as_str())))
}

/// Counts the held failures. They are not in the status yet, but already count for `backoffLimit`.
fn held_failures(view: &View<'_>, uncounted: &Uncounted, tally: &Tally) -> i64 {
    let is_listed = |pod: &Pod| uncounted.failed.iter().any(|uid| uid == pod.uid());
    let held = view.tracked().filter(|pod| tally.held.contains(pod.uid()));
    super::count(held.filter(|pod| needs_counting(view, pod) && !is_listed(pod))).into()
}

/// Adds newly finished indexes to the status.
fn count_indexes(view: &View<'_>, status: &mut JobStatus) -> Tally {
    let mut tally = Tally {
        succeeded_indexes: Indexes::parse(status.completed_indexes.as_deref(), view.completions()),
        failed_indexes: Indexes::parse(status.failed_indexes.as_deref(), view.completions()),
        ..Tally::default()
    };

    // The pods that a Job stops at its end fail no index.
    let is_running = verdict::recorded(status).is_none();
    for pod in view.tracked() {
        let Some(index) = indexes::of(pod).filter(|index| tally.is_open(view, *index)) else {
            continue;
        };
        if pods::phase(pod) == Phase::Succeeded {
            tally.succeeded_indexes.insert(index);
        } else if is_running && retries::fails_index(view, pod) {
            tally.failed_indexes.insert(index);
        }
    }

    // A terminating namespace gets no successors, and deletes the Job only after its pods.
    let may_retry =
        !view.job.is_terminating() && pods::can_create(view.cluster, view.job.namespace());
    if is_running && may_retry {
        let open = retries::latest(view)
            .into_iter()
            .filter(|(index, _)| tally.is_open(view, *index));
        tally.held = open.map(|(_, pod)| pod.uid().to_owned()).collect();
    }

    status.completed_indexes =
        Some(tally.succeeded_indexes.to_string()).filter(|text| !text.is_empty());
    status.failed_indexes = view
        .spec
        .backoff_limit_per_index
        .map(|_| tally.failed_indexes.to_string());
    tally
}

/// Lists the pods that have finished since the last reconcile as uncounted.
fn track_finished(view: &View<'_>, uncounted: &mut Uncounted, tally: &Tally) {
    let finished = view
        .tracked()
        .filter(|pod| needs_counting(view, pod) && !tally.held.contains(pod.uid()));

    for pod in finished {
        if uncounted.succeeded.len() + uncounted.failed.len() >= limits::PODS_PER_SYNC_MAX {
            break;
        }
        if uncounted.contains(pod) {
            continue;
        }

        if pods::phase(pod) == Phase::Succeeded {
            uncounted.succeeded.push(pod.uid().to_owned());
        } else {
            uncounted.failed.push(pod.uid().to_owned());
        }
    }
}

/// Whether every pod that has finished is in the counters of the status.
pub(super) fn are_all_counted(view: &View<'_>, status: &JobStatus) -> bool {
    let lists = status.uncounted_terminated_pods.as_ref();
    lists.is_none_or(|lists| lists.succeeded.is_none() && lists.failed.is_none())
        && view.tracked().all(|pod| !needs_counting(view, pod))
}

/// Whether the pod has finished and adds to a counter. Succeeded indexes and ignored failures do
/// not.
fn needs_counting(view: &View<'_>, pod: &Pod) -> bool {
    match view.failure(pod) {
        Some(consequence) => consequence != Consequence::Ignore,
        None => pods::phase(pod) == Phase::Succeeded && !view.is_indexed(),
    }
}

/// Has the API confirm the finalizer of each pod that `new` lists as uncounted and `old` does not.
/// The cache may still show the finalizer of a pod that another leader has counted.
pub(super) fn confirm(view: &View<'_>, old: &JobStatus, new: &JobStatus) -> Vec<Step> {
    let listed_before = Uncounted::of(old);
    let listed = Uncounted::of(new);

    view.tracked()
        .filter(|pod| listed.contains(pod) && !listed_before.contains(pod))
        .map(|pod| Action::RequireFinalizer {
            target: object::target(&Resource::POD, pod.as_ref()),
            uid: pod.uid().to_owned(),
            finalizer: FINALIZER,
        })
        .map(Step::from)
        .collect()
}

/// Removes the finalizer from all pods recorded in the status, which is written first.
pub(super) fn release(view: &View<'_>, status: &JobStatus, tally: &Tally) -> Vec<Step> {
    // A deleted Job lets go of the pods that keep running. A foreground deletion leaves none.
    let is_abandoned = view.job.is_terminating() && !view.job.has_finalizer(FOREGROUND);
    let is_free = |pod: &Pod| {
        (is_abandoned || pods::is_finished(pod))
            && !needs_counting(view, pod)
            && !tally.held.contains(pod.uid())
    };

    let uncounted = Uncounted::of(status);
    let done = view
        .tracked()
        .filter(|pod| uncounted.contains(pod) || is_free(pod));
    done.map(|pod| pods::remove_finalizer(pod, FINALIZER).into())
        .collect()
}

/// Removes the finalizer from all pods of a finished Job.
pub(super) fn release_all(view: &View<'_>) -> Vec<Step> {
    view.tracked()
        .map(|pod| pods::remove_finalizer(pod, FINALIZER).into())
        .collect()
}
