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
use crate::{limits, pods};

/// Totals, including pods that are yet to be moved to the counters.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub succeeded: i64,
    pub failed: i64,
    pub succeeded_indexes: Indexes,
    pub failed_indexes: Indexes,
    /// Uids of pods whose failure is not counted until their successor exists: see [`retries`].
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

/// Moves pods without finalizer to the counters, and lists newly finished ones as uncounted.
pub(super) fn count(view: &View<'_>, status: &mut JobStatus) -> Tally {
    let mut uncounted = status.uncounted_terminated_pods.take().unwrap_or_default();
    let kept: BTreeSet<&str> = view.tracked().map(|p| p.uid()).collect();
    let mut succeeded = status.succeeded.unwrap_or(0);
    let mut failed = status.failed.unwrap_or(0);
    for (uids, counter) in [
        (&mut uncounted.succeeded, &mut succeeded),
        (&mut uncounted.failed, &mut failed),
    ] {
        let uids = uids.get_or_insert_with(Vec::new);
        let before = uids.len();
        uids.retain(|uid| kept.contains(uid.as_str()));
        *counter += i32::try_from(before - uids.len()).unwrap_or(0);
    }

    let mut tally = Tally::default();
    if view.is_indexed() {
        tally = count_indexes(view, status);
        succeeded = i32::try_from(tally.succeeded_indexes.len()).unwrap_or(i32::MAX);
    }
    track_finished(view, &mut uncounted, &tally);

    let waiting = |uids: &Option<Vec<String>>| uids.as_ref().map_or(0, |u| u.len() as i64);
    tally.succeeded = i64::from(succeeded) + waiting(&uncounted.succeeded);
    tally.failed =
        i64::from(failed) + waiting(&uncounted.failed) + held_failures(view, &uncounted, &tally);

    status.succeeded = (succeeded != 0).then_some(succeeded);
    status.failed = (failed != 0).then_some(failed);
    uncounted.succeeded = uncounted.succeeded.filter(|u| !u.is_empty());
    uncounted.failed = uncounted.failed.filter(|u| !u.is_empty());
    status.uncounted_terminated_pods = Some(uncounted);
    tally
}

/// These are not in the status yet, but already count for `backoffLimit`.
fn held_failures(view: &View<'_>, uncounted: &UncountedTerminatedPods, tally: &Tally) -> i64 {
    let is_listed = |pod: &Pod| {
        uncounted
            .failed
            .iter()
            .flatten()
            .any(|uid| uid == pod.uid())
    };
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
        if pods::phase(pod) == "Succeeded" {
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

fn track_finished(view: &View<'_>, uncounted: &mut UncountedTerminatedPods, tally: &Tally) {
    let succeeded = uncounted.succeeded.get_or_insert_with(Vec::new);
    let failed = uncounted.failed.get_or_insert_with(Vec::new);
    for pod in view
        .tracked()
        .filter(|pod| needs_counting(view, pod) && !tally.held.contains(pod.uid()))
    {
        if succeeded.len() + failed.len() >= limits::PODS_PER_SYNC_MAX {
            break;
        }
        if succeeded
            .iter()
            .chain(failed.iter())
            .all(|uid| uid != pod.uid())
        {
            let list = if pods::phase(pod) == "Succeeded" {
                &mut *succeeded
            } else {
                &mut *failed
            };
            list.push(pod.uid().to_owned());
        }
    }
}

/// Whether the pod has finished and adds to a counter. Succeeded indexes and ignored failures do
/// not.
pub(super) fn needs_counting(view: &View<'_>, pod: &Pod) -> bool {
    match view.failure(pod) {
        Some(consequence) => consequence != Consequence::Ignore,
        None => pods::phase(pod) == "Succeeded" && !view.is_indexed(),
    }
}

fn is_uncounted(status: &JobStatus, pod: &Pod) -> bool {
    let lists = status
        .uncounted_terminated_pods
        .iter()
        .flat_map(|uncounted| [&uncounted.succeeded, &uncounted.failed]);
    lists.flatten().flatten().any(|uid| uid == pod.uid())
}

/// Has the API confirm the pods that `new` lists first. The cache may still show the finalizer of
/// one that another leader has counted.
pub(super) fn confirm(view: &View<'_>, old: &JobStatus, new: &JobStatus) -> Vec<Step> {
    view.tracked()
        .filter(|pod| is_uncounted(new, pod) && !is_uncounted(old, pod))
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

    let done = view
        .tracked()
        .filter(|pod| is_uncounted(status, pod) || is_free(pod));
    done.map(|pod| pods::remove_finalizer(pod, FINALIZER).into())
        .collect()
}

/// Removes the finalizer from all pods of a finished Job.
pub(super) fn release_all(view: &View<'_>) -> Vec<Step> {
    view.tracked()
        .map(|pod| pods::remove_finalizer(pod, FINALIZER).into())
        .collect()
}
