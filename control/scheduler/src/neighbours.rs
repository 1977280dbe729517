//! What the pods around a node mean for a new one: affinity, anti-affinity and topology spread.

use k8s_openapi::api::core::v1::{Namespace, Pod};
use kontiki_informers::cache::ObjectCache;

use crate::view::terms::{AffinityTerms, PodLabels};

pub(crate) mod pod_affinity;
pub(crate) mod spread;
pub(crate) mod tally;
#[cfg(test)]
mod tests;

/// Whether a pod on a node may help the waiting one, because it wants to be near such pods or
/// spread evenly with them.
pub(crate) fn waits_for(
    waiting: &Pod,
    labels: &PodLabels,
    namespaces: &ObjectCache<Namespace>,
) -> bool {
    let affinity = AffinityTerms::of(waiting).affinity.into_iter();
    let mut terms = affinity.chain(spread::required_terms(waiting));
    terms.any(|term| term.selects(labels, namespaces))
}
