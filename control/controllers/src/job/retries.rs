//! `spec.backoffLimitPerIndex`: counts the failures of each index separately.
//!
//! Each pod carries the number of earlier failures of its index in annotations. The latest failed
//! pod keeps its finalizer until its successor exists, so deleting pods does not reset the count.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::object::Object;

use super::failure_policy::Consequence;
use super::{View, indexes};
use crate::cluster::jobs::FINALIZER;

const COUNTED: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Failures {
    counted: u32,
    /// The failures that the failure policy ignores. They still lengthen the backoff.
    ignored: u32,
}

impl Failures {
    fn before(pod: &Pod) -> Self {
        let read = |name| {
            pod.annotation(name)
                .and_then(|count| count.parse().ok())
                .unwrap_or(0)
        };
        Self {
            counted: read(COUNTED),
            ignored: read(IGNORED),
        }
    }

    /// Returns the failures of the pod's index, including the pod's own.
    pub(super) fn up_to(view: &View<'_>, pod: &Pod) -> Self {
        let before = Self::before(pod);
        let is_surplus = pod.is_terminating() && !pod.has_finalizer(FINALIZER);
        if is_surplus {
            return before;
        }

        match view.failure(pod) {
            None => before,
            Some(Consequence::Ignore) => Self {
                ignored: before.ignored.saturating_add(1),
                ..before
            },
            Some(_) => Self {
                counted: before.counted.saturating_add(1),
                ..before
            },
        }
    }

    pub(super) fn total(self) -> u32 {
        self.counted.saturating_add(self.ignored)
    }

    pub(super) fn annotate(self, pod: &mut Pod) {
        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.insert(COUNTED.into(), self.counted.to_string());
        if self.ignored > 0 {
            annotations.insert(IGNORED.into(), self.ignored.to_string());
        }
    }
}

/// Finds the latest pod of each index, if the Job has a limit per index.
pub(super) fn latest<'a>(view: &'a View<'_>) -> BTreeMap<i64, &'a Pod> {
    let mut latest = BTreeMap::new();
    if view.spec.backoff_limit_per_index.is_none() {
        return latest;
    }

    let order = |pod: &Pod| (Failures::before(pod).total(), pod.has_finalizer(FINALIZER));
    for pod in &view.pods {
        let Some(index) = indexes::of(pod) else {
            continue;
        };
        let known = latest.entry(index).or_insert(pod.as_ref());
        if order(pod) > order(known) {
            *known = pod;
        }
    }
    latest
}

/// Whether this pod's failure is the end of its index.
pub(super) fn fails_index(view: &View<'_>, pod: &Pod) -> bool {
    view.spec.backoff_limit_per_index.is_some_and(|limit| {
        view.failure(pod) == Some(Consequence::FailIndex)
            || Failures::up_to(view, pod).counted > limit.unsigned_abs()
    })
}
