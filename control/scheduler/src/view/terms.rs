//! Inter-pod affinity terms: which pods they select, and in which topology.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Namespace, Pod, PodAffinityTerm, WeightedPodAffinityTerm};
use kontiki_informers::cache::ObjectCache;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_schema::selector::LabelSelector;

use super::register::{Handle, Registered};

/// All that a term can select a pod by. Pods of one controller usually share it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodLabels {
    pub namespace: String,
    pub labels: BTreeMap<String, String>,
    pub is_terminating: bool,
}

impl PodLabels {
    pub fn of(pod: &Pod) -> Self {
        Self {
            namespace: pod.namespace().to_owned(),
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            is_terminating: pod.is_terminating(),
        }
    }

    pub fn is_selected_by(&self, selector: &LabelSelector) -> bool {
        selector.matches(|key| self.labels.get(key).map(String::as_str))
    }
}

/// Rules about the pod have one of its handles, too.
impl Registered for PodLabels {
    fn handles(&self) -> Vec<Handle> {
        let labels = || {
            self.labels
                .iter()
                .map(|(key, value)| Some((key.clone(), value.clone())))
                .chain([None])
        };
        let namespaces = [Some(self.namespace.clone()), None];
        namespaces
            .iter()
            .flat_map(|namespace| labels().map(|label| (namespace.clone(), label)))
            .collect()
    }
}

/// The other pods that a term is about, and the topology.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term {
    pub topology_key: String,
    namespaces: BTreeSet<String>,
    namespace_selector: Option<LabelSelector>,
    /// `None` selects no pod.
    selector: Option<LabelSelector>,
}

impl Term {
    fn of(term: &PodAffinityTerm, pod: &Pod) -> Self {
        let mut namespaces: BTreeSet<String> = term.namespaces.iter().flatten().cloned().collect();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.insert(pod.namespace().to_owned());
        }
        Self {
            topology_key: term.topology_key.clone(),
            namespaces,
            namespace_selector: term
                .namespace_selector
                .as_ref()
                .and_then(LabelSelector::of_object),
            selector: term
                .label_selector
                .as_ref()
                .and_then(LabelSelector::of_object),
        }
    }

    /// A term about pods of the same namespace.
    pub(crate) fn local(topology_key: &str, selector: Option<LabelSelector>, pod: &Pod) -> Self {
        let namespaces = [pod.namespace().to_owned()].into();
        Self {
            topology_key: topology_key.to_owned(),
            namespaces,
            namespace_selector: None,
            selector,
        }
    }

    /// Whether the term is about the pod.
    pub fn selects(&self, labels: &PodLabels, namespaces: &ObjectCache<Namespace>) -> bool {
        let is_selected = || {
            let selector = self.namespace_selector.as_ref()?;
            let namespace = namespaces.get(&Key::cluster(&labels.namespace));
            Some(selector.matches(|key| namespace.and_then(|namespace| namespace.label(key))))
        };
        self.selector
            .as_ref()
            .is_some_and(|selector| labels.is_selected_by(selector))
            && (self.namespaces.contains(&labels.namespace) || is_selected() == Some(true))
    }

    /// The handles of all pods that the term may be about.
    pub fn look_handles(&self, all: &ObjectCache<Namespace>) -> Vec<Handle> {
        let Some(selector) = &self.selector else {
            return Vec::new();
        };

        let namespaces: BTreeSet<Option<&str>> = match &self.namespace_selector {
            // An empty selector means all namespaces.
            Some(selector) if selector.is_empty() => [None].into(),
            Some(selector) => {
                let selected = all
                    .iter()
                    .filter(|namespace| selector.matches(|key| namespace.label(key)));
                selected
                    .map(|namespace| namespace.name())
                    .chain(self.namespaces.iter().map(String::as_str))
                    .map(Some)
                    .collect()
            }
            None => self
                .namespaces
                .iter()
                .map(|namespace| Some(namespace.as_str()))
                .collect(),
        };
        handles(&namespaces, selector)
    }
}

/// An object with one of the pinned labels has exactly one of these handles for each namespace.
fn handles(namespaces: &BTreeSet<Option<&str>>, selector: &LabelSelector) -> Vec<Handle> {
    let labels: Vec<Option<(String, String)>> = match selector.pinned() {
        Some((key, values)) => values
            .iter()
            .map(|value| Some((key.to_owned(), value.clone())))
            .collect(),
        None => vec![None],
    };

    let of_namespace = |namespace: &Option<&str>| {
        let namespace = namespace.map(str::to_owned);
        labels
            .iter()
            .map(|label| (namespace.clone(), label.clone()))
            .collect::<Vec<_>>()
    };
    namespaces.iter().flat_map(of_namespace).collect()
}

/// The labels whose values form the topologies that the pod refers to.
pub(crate) fn topology_keys(pod: &Pod) -> impl Iterator<Item = &str> {
    let terms = [affinity_of(pod), anti_affinity_of(pod)];
    let required = terms.into_iter().flat_map(|terms| terms.required);
    let preferred = terms.into_iter().flat_map(|terms| terms.preferred);
    let spread = pod
        .spec
        .iter()
        .flat_map(|spec| spec.topology_spread_constraints.iter().flatten());

    required
        .chain(preferred.map(|weighted| &weighted.pod_affinity_term))
        .map(|term| term.topology_key.as_str())
        .chain(spread.map(|constraint| constraint.topology_key.as_str()))
        .chain(DEFAULT_TOPOLOGIES)
}

/// The terms of an affinity or of an anti-affinity, as the pod's spec has them.
#[derive(Clone, Copy, Default)]
struct SpecTerms<'a> {
    required: &'a [PodAffinityTerm],
    preferred: &'a [WeightedPodAffinityTerm],
}

fn affinity_of(pod: &Pod) -> SpecTerms<'_> {
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let Some(terms) = affinity.and_then(|affinity| affinity.pod_affinity.as_ref()) else {
        return SpecTerms::default();
    };
    let required = &terms.required_during_scheduling_ignored_during_execution;
    let preferred = &terms.preferred_during_scheduling_ignored_during_execution;
    SpecTerms {
        required: required.as_deref().unwrap_or_default(),
        preferred: preferred.as_deref().unwrap_or_default(),
    }
}

fn anti_affinity_of(pod: &Pod) -> SpecTerms<'_> {
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let Some(terms) = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref()) else {
        return SpecTerms::default();
    };
    let required = &terms.required_during_scheduling_ignored_during_execution;
    let preferred = &terms.preferred_during_scheduling_ignored_during_execution;
    SpecTerms {
        required: required.as_deref().unwrap_or_default(),
        preferred: preferred.as_deref().unwrap_or_default(),
    }
}

/// What a pod on a node means for later pods that its terms are about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    Refuses,
    /// Negative for a preferred anti-affinity.
    Attracts(i64),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    pub term: Term,
    pub effect: Effect,
}

impl Registered for Rule {
    fn handles(&self) -> Vec<Handle> {
        let Some(selector) = &self.term.selector else {
            return Vec::new();
        };
        let namespaces = match &self.term.namespace_selector {
            Some(_) => [None].into(),
            None => self
                .term
                .namespaces
                .iter()
                .map(|namespace| Some(namespace.as_str()))
                .collect(),
        };
        handles(&namespaces, selector)
    }
}

/// The terms of a pod's affinity and anti-affinity.
#[derive(Clone, Debug, Default)]
pub(crate) struct AffinityTerms {
    pub affinity: Vec<Term>,
    pub anti_affinity: Vec<Term>,
    /// The terms come with weights, which are negative for anti-affinity.
    pub preferred: Vec<(Term, i64)>,
}

/// Upstream's weight of a required affinity of pods on nodes, when others are placed.
const REQUIRED_WEIGHT: i64 = 1;

impl AffinityTerms {
    pub(crate) fn of(pod: &Pod) -> Self {
        let affinity = affinity_of(pod);
        let anti_affinity = anti_affinity_of(pod);
        let parse = |term: &PodAffinityTerm| Term::of(term, pod);

        let mut preferred = Vec::new();
        for (terms, sign) in [(affinity.preferred, 1), (anti_affinity.preferred, -1)] {
            for term in terms {
                let weight = sign * i64::from(term.weight);
                preferred.push((parse(&term.pod_affinity_term), weight));
            }
        }

        Self {
            affinity: affinity.required.iter().map(parse).collect(),
            anti_affinity: anti_affinity.required.iter().map(parse).collect(),
            preferred,
        }
    }

    /// What the terms mean for later pods, once the pod has a node.
    pub(crate) fn rules(self) -> Vec<Rule> {
        let refuses = self
            .anti_affinity
            .into_iter()
            .map(|term| (term, Effect::Refuses));
        let affinity = self
            .affinity
            .into_iter()
            .map(|term| (term, Effect::Attracts(REQUIRED_WEIGHT)));
        let preferred = self
            .preferred
            .into_iter()
            .map(|(term, weight)| (term, Effect::Attracts(weight)));
        refuses
            .chain(affinity)
            .chain(preferred)
            .map(|(term, effect)| Rule { term, effect })
            .collect()
    }
}

/// The topologies of upstream's constraints for pods that have none.
pub(crate) const DEFAULT_TOPOLOGIES: [&str; 2] =
    ["kubernetes.io/hostname", "topology.kubernetes.io/zone"];
