//! The names of pods that a Job has lost, which their replacements must not take.
//!
//! Clients wait for the name of an evicted pod to be gone. The list is an annotation of the Job,
//! written before the pod loses its finalizer. So every leader sees the pod or its entry, and all
//! choose the same name for the replacement.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::Job;
use kontiki_informers::action::Action;
use kontiki_informers::object::Object;

use super::View;
use crate::limits::RETIRED_POD_NAMES_MAX;
use crate::plan::Plan;
use crate::pods::names;
use crate::pods::{self, Phase};

/// This annotation has the suffixes of the names, separated by commas, with the oldest first.
pub(super) const ANNOTATION: &str = "kontiki/retired-pods";

fn listed(job: &Job) -> impl Iterator<Item = &str> {
    job.annotation(ANNOTATION)
        .into_iter()
        .flat_map(|list| list.rsplit(',').take(RETIRED_POD_NAMES_MAX))
}

pub(super) fn contains(job: &Job, name: &str) -> bool {
    names::suffix(name).is_some_and(|suffix| listed(job).any(|listed| listed == suffix))
}

/// Returns a new value for the annotation if the current one lacks a pod that has failed, is
/// terminating, or is deleted by `work`.
pub(super) fn update(view: &View<'_>, work: &Plan) -> Option<String> {
    let deleted = work
        .batches
        .iter()
        .flatten()
        .filter_map(|step| match &step.action {
            Action::Delete { target, .. } => Some(target.key.name.as_str()),
            _ => None,
        });
    let lost = view
        .tracked()
        .filter(|pod| pod.is_terminating() || pods::phase(pod) == Phase::Failed);
    let all: BTreeSet<&str> = lost
        .map(|pod| pod.name())
        .chain(deleted)
        .filter_map(names::suffix)
        .collect();

    // With more names than fit, they would displace each other for ever.
    let leaving: BTreeSet<&str> = all.into_iter().take(RETIRED_POD_NAMES_MAX).collect();
    if leaving.is_subset(&listed(view.job).collect()) {
        return None;
    }

    let older = listed(view.job).filter(|suffix| !leaving.contains(suffix));
    let mut list: Vec<&str> = leaving
        .iter()
        .copied()
        .chain(older)
        .take(RETIRED_POD_NAMES_MAX)
        .collect();
    list.reverse();
    Some(list.join(","))
}
