//! What the pods on nodes mean for one new pod: where its affinity and theirs allow it, and where
//! they prefer it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use super::tally::Tally;
use crate::refusal::Refusal;
use crate::view::node::PlacedPod;
use crate::view::terms::{AffinityTerms, Effect, PodLabels, Term};
use crate::view::{ClusterView, NodeId};

const AFFINITY_MISMATCH: &str = "node(s) didn't match pod affinity rules";
const ANTI_AFFINITY_MISMATCH: &str = "node(s) didn't match pod anti-affinity rules";
const EXISTING_ANTI_AFFINITY: &str = "node(s) didn't satisfy existing pods anti-affinity rules";

#[derive(Debug)]
pub(crate) struct InterPodAffinity<'a> {
    view: &'a ClusterView,
    labels: PodLabels,
    terms: AffinityTerms,
    /// Pods that all terms of the affinity are about, by term.
    affinity: Vec<Tally<'a>>,
    /// Pods that a term of the anti-affinity is about, by term.
    anti_affinity: Vec<Tally<'a>>,
    /// Pods whose anti-affinity is about the new one, by topology key.
    refusing: BTreeMap<&'a str, Tally<'a>>,
    is_first: bool,
}

impl<'a> InterPodAffinity<'a> {
    pub(crate) fn of(pod: &Pod, view: &'a ClusterView) -> Self {
        let labels = PodLabels::of(pod);
        let terms = AffinityTerms::of(pod);
        let tally = |term: &Term| Tally::new(view.topology(&term.topology_key));

        let mut affinity: Vec<Tally<'_>> = terms.affinity.iter().map(tally).collect();
        // A pod must match all terms, so the first is enough to find the candidates.
        for entry in terms
            .affinity
            .first()
            .into_iter()
            .flat_map(|term| view.pods_of(term))
        {
            if terms
                .affinity
                .iter()
                .all(|term| term.selects(&entry.what, &view.namespaces))
            {
                affinity
                    .iter_mut()
                    .for_each(|tally| tally.add_pods(&entry.pods, 1));
            }
        }

        let count = |term: &Term| {
            let mut tally = tally(term);
            view.pods_of(term)
                .for_each(|entry| tally.add_pods(&entry.pods, 1));
            tally
        };
        let anti_affinity = terms.anti_affinity.iter().map(count).collect();

        let mut refusing = BTreeMap::new();
        for (rule, pods) in view
            .rules_about(&labels)
            .filter(|(rule, _)| rule.effect == Effect::Refuses)
        {
            let key = rule.term.topology_key.as_str();
            let tally = refusing
                .entry(key)
                .or_insert_with(|| Tally::new(view.topology(key)));
            tally.add_pods(pods, 1);
        }

        let is_first = is_first(&labels, &terms, &affinity, view);
        Self {
            view,
            labels,
            terms,
            affinity,
            anti_affinity,
            refusing,
            is_first,
        }
    }

    /// Why the pod cannot run on the node.
    pub(crate) fn refusal(&self, node: NodeId) -> Option<Refusal> {
        let is_near =
            |tally: &Tally<'_>| tally.at(node).is_some_and(|pods| pods > 0 || self.is_first);
        let has_pods = |tally: &Tally<'_>| tally.at(node).is_some_and(|pods| pods > 0);

        if !self.affinity.iter().all(is_near) {
            Some(Refusal::always(AFFINITY_MISMATCH))
        } else if self.anti_affinity.iter().any(has_pods) {
            Some(Refusal::for_now(ANTI_AFFINITY_MISMATCH))
        } else if self.refusing.values().any(has_pods) {
            Some(Refusal::for_now(EXISTING_ANTI_AFFINITY))
        } else {
            None
        }
    }

    /// Counts a pod on the node as one more (1) or one less (-1).
    pub(crate) fn shift(&mut self, placed: &'a PlacedPod, node: NodeId, by: i64) {
        let view = self.view;
        let selects = |term: &Term, labels: &PodLabels| term.selects(labels, &view.namespaces);

        if !self.affinity.is_empty()
            && self
                .terms
                .affinity
                .iter()
                .all(|term| selects(term, &placed.look))
        {
            self.affinity
                .iter_mut()
                .for_each(|tally| tally.add(node, by));
            self.is_first = is_first(&self.labels, &self.terms, &self.affinity, view);
        }

        for (term, tally) in self.terms.anti_affinity.iter().zip(&mut self.anti_affinity) {
            if selects(term, &placed.look) {
                tally.add(node, by);
            }
        }

        for rule in placed
            .rules
            .iter()
            .filter(|rule| rule.effect == Effect::Refuses)
        {
            if selects(&rule.term, &self.labels) {
                let key = rule.term.topology_key.as_str();
                self.refusing
                    .entry(key)
                    .or_insert_with(|| Tally::new(view.topology(key)))
                    .add(node, by);
            }
        }
    }

    /// How much the pod and those on nodes attract each other, by topology.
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

        for (rule, pods) in view.rules_about(&self.labels) {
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
fn is_first(
    labels: &PodLabels,
    terms: &AffinityTerms,
    affinity: &[Tally<'_>],
    view: &ClusterView,
) -> bool {
    affinity.iter().all(Tally::is_zero)
        && terms
            .affinity
            .iter()
            .all(|term| term.selects(labels, &view.namespaces))
}
