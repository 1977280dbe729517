//! The indexes that may run, for a Job with `spec.backoffLimitPerIndex`.
//!
//! Which index starts next depends on the time, because each has its own backoff. Two leaders could
//! so choose different ones, and exceed the parallelism. The choice is therefore written to an
//! annotation of the Job before the pod is created, and every leader starts those indexes first.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::object::Object;
use kontiki_schema::typed::metadata;

use super::View;
use super::indexes::{self, Indexes};
use super::tracking::Tally;
use crate::limits::RESERVED_INDEXES_MAX;
use crate::plan::Plan;

pub(super) const ANNOTATION: &str = "kontiki/reserved-indexes";

pub(super) fn listed(view: &View<'_>) -> Indexes {
    let all = Indexes::parse(view.job.annotation(ANNOTATION), view.completions());
    all.iter().take(RESERVED_INDEXES_MAX).collect()
}

/// The new annotation, if `work` starts an index that it lacks.
pub(super) fn update(
    view: &View<'_>,
    tally: &Tally,
    backoffs: &BTreeMap<i64, Timestamp>,
    work: &Plan,
) -> Option<String> {
    view.spec.backoff_limit_per_index?;

    let listed = listed(view);
    let started = work.actions().filter_map(|action| match action {
        Action::Create { object, .. } => metadata(object).annotations().get(indexes::ANNOTATION),
        _ => None,
    });
    let added: Vec<i64> = started
        .filter_map(|index| index.parse().ok())
        .filter(|index| !listed.contains(*index))
        .collect();
    if added.is_empty() {
        return None;
    }

    // No leader can be starting an index that is still backing off.
    let kept = listed
        .iter()
        .filter(|index| tally.is_open(view, *index) && !backoffs.contains_key(index));
    let all: Indexes = added
        .into_iter()
        .chain(kept)
        .take(RESERVED_INDEXES_MAX)
        .collect();
    Some(all.to_string())
}
