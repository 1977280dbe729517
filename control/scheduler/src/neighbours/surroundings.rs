//! What the pods on nodes mean for one new pod: where its affinity and theirs allow it, and where
//! they prefer it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use super::tally::Tally;
use crate::refusal::Refusal;
use crate::view::node::PlacedPod;
use crate::view::terms::{Effect, Look, Term, Terms};
use crate::view::{ClusterView, NodeId};

const NOT_NEAR: &str = "node(s) didn't match pod affinity rules";
const NOT_APART: &str = "node(s) didn't match pod anti-affinity rules";
const REFUSED: &str = "node(s) didn't satisfy existing pods anti-affinity rules";

#[derive(Debug)]
pub(crate) struct Surroundings<'a> {
    view: &'a ClusterView,
    look: Look,
    terms: Terms,
    /// Pods that all terms of the affinity are about, by term.
    near: Vec<Tally<'a>>,
    /// Pods that a term of the anti-affinity is about, by term.
    apart: Vec<Tally<'a>>,
    /// Pods whose anti-affinity is about the new one, by topology key.
    refusing: BTreeMap<&'a str, Tally<'a>>,
    is_first: bool,
}

impl<'a> Surroundings<'a> {
    #[must_use]
    pub(crate) fn of(pod: &Pod, view: &'a ClusterView) -> Self {
        let (look, terms) = (Look::of(pod), Terms::of(pod));
        let tally = |term: &Term| Tally::new(view.topology(&term.topology_key));
        let mut near: Vec<Tally<'_>> = terms.near.iter().map(tally).collect();
        for entry in terms
            .near
            .first()
            .into_iter()
            .flat_map(|term| view.pods_of(term))
        {
            if terms
                .near
                .iter()
                .all(|term| term.selects(&entry.what, &view.namespaces))
            {
                near.iter_mut()
                    .for_each(|tally| tally.add_pods(&entry.pods, 1));
            }
        }
        let count = |term: &Term| {
            let mut tally = tally(term);
            view.pods_of(term)
                .for_each(|entry| tally.add_pods(&entry.pods, 1));
            tally
        };
        let apart = terms.apart.iter().map(count).collect();
        let mut refusing = BTreeMap::new();
        for (rule, pods) in view
            .rules_about(&look)
            .filter(|(rule, _)| rule.effect == Effect::Refuses)
        {
            let key = rule.term.topology_key.as_str();
            let tally = refusing
                .entry(key)
                .or_insert_with(|| Tally::new(view.topology(key)));
            tally.add_pods(pods, 1);
        }
        let is_first = is_first(&look, &terms, &near, view);
        Self {
            view,
            look,
            terms,
            near,
            apart,
            refusing,
            is_first,
        }
    }

    /// Why the pod cannot run on the node.
    #[must_use]
    pub(crate) fn refusal(&self, node: NodeId) -> Option<Refusal> {
        let is_near =
            |tally: &Tally<'_>| tally.at(node).is_some_and(|pods| pods > 0 || self.is_first);
        let has_pods = |tally: &Tally<'_>| tally.at(node).is_some_and(|pods| pods > 0);
        if !self.near.iter().all(is_near) {
            Some(Refusal::always(NOT_NEAR))
        } else if self.apart.iter().any(has_pods) {
            Some(Refusal::for_now(NOT_APART))
        } else if self.refusing.values().any(has_pods) {
            Some(Refusal::for_now(REFUSED))
        } else {
            None
        }
    }

    /// Counts a pod on the node as one more (1) or one less (-1).
    pub(crate) fn shift(&mut self, placed: &'a PlacedPod, node: NodeId, by: i64) {
        let (view, selects) = (self.view, |term: &Term, look: &Look| {
            term.selects(look, &self.view.namespaces)
        });
        if !self.near.is_empty()
            && self
                .terms
                .near
                .iter()
                .all(|term| selects(term, &placed.look))
        {
            self.near.iter_mut().for_each(|tally| tally.add(node, by));
            self.is_first = is_first(&self.look, &self.terms, &self.near, view);
        }
        for (term, tally) in self.terms.apart.iter().zip(&mut self.apart) {
            if selects(term, &placed.look) {
                tally.add(node, by);
            }
        }
        for rule in placed
            .rules
            .iter()
            .filter(|rule| rule.effect == Effect::Refuses)
        {
            if selects(&rule.term, &self.look) {
                let key = rule.term.topology_key.as_str();
                self.refusing
                    .entry(key)
                    .or_insert_with(|| Tally::new(view.topology(key)))
                    .add(node, by);
            }
        }
    }

    /// How much the pod and those on nodes attract each other, by topology.
    #[must_use]
    pub(crate) fn attraction(&self) -> Vec<Tally<'a>> {
        let view = self.view;
        let mut attraction: BTreeMap<&str, Tally<'a>> = BTreeMap::new();
        for (term, weight) in &self.terms.preferred {
            let key = term.topology_key.as_str();
            let tally = attraction
                .entry(key)
                .or_insert_with(|| Tally::new(view.topology(key)));
            view.pods_of(term)
                .for_each(|entry| tally.add_pods(&entry.pods, *weight));
        }
        for (rule, pods) in view.rules_about(&self.look) {
            if let Effect::Attracts(weight) = rule.effect {
                let key = rule.term.topology_key.as_str();
                let tally = attraction
                    .entry(key)
                    .or_insert_with(|| Tally::new(view.topology(key)));
                tally.add_pods(pods, weight);
            }
        }
        attraction.into_values().collect()
    }
}

/// Whether the affinity of the pod is about itself, and no other pod matches it yet. Otherwise, no
/// such pod could ever be the first.
fn is_first(look: &Look, terms: &Terms, near: &[Tally<'_>], view: &ClusterView) -> bool {
    near.iter().all(Tally::is_zero)
        && terms
            .near
            .iter()
            .all(|term| term.selects(look, &view.namespaces))
}
