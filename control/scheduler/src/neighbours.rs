//! What the pods around a node mean for a new one: affinity, anti-affinity and topology spread.

use k8s_openapi::api::core::v1::{Namespace, Pod};
use kontiki_informers::cache::ObjectCache;

use crate::view::terms::{Look, Terms};

pub(crate) mod spread;
pub(crate) mod surroundings;
pub(crate) mod tally;
#[cfg(test)]
mod tests;

/// Whether a pod on a node may help the waiting one, because it wants to be near such pods or
/// spread evenly with them.
#[must_use]
pub(crate) fn waits_for(waiting: &Pod, look: &Look, namespaces: &ObjectCache<Namespace>) -> bool {
    let near = Terms::of(waiting)
        .near
        .into_iter()
        .chain(spread::required_terms(waiting));
    near.into_iter().any(|term| term.selects(look, namespaces))
}
