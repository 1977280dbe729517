//! The terms of pods about other pods: who they are, and in which topology they have to be near or
//! far.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Namespace, Pod, PodAffinityTerm, WeightedPodAffinityTerm};
use kontiki_informers::cache::ObjectCache;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_schema::selector::LabelSelector;

use super::register::{Handle, Registered};

/// What others see of a pod. Pods of one controller usually look alike.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Look {
    pub namespace: String,
    pub labels: BTreeMap<String, String>,
    pub is_terminating: bool,
}

impl Look {
    #[must_use]
    pub fn of(pod: &Pod) -> Self {
        Self {
            namespace: pod.namespace().to_owned(),
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            is_terminating: pod.is_terminating(),
        }
    }

    #[must_use]
    pub fn is_selected_by(&self, selector: &LabelSelector) -> bool {
        selector.matches(|key| self.labels.get(key).map(String::as_str))
    }
}

/// Rules about the pod have one of its handles, too.
impl Registered for Look {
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
    #[must_use]
    pub fn selects(&self, look: &Look, namespaces: &ObjectCache<Namespace>) -> bool {
        let is_selected = || {
            let selector = self.namespace_selector.as_ref()?;
            let namespace = namespaces.get(&Key::cluster(&look.namespace));
            Some(selector.matches(|key| namespace.and_then(|namespace| namespace.label(key))))
        };
        self.selector
            .as_ref()
            .is_some_and(|selector| look.is_selected_by(selector))
            && (self.namespaces.contains(&look.namespace) || is_selected() == Some(true))
    }

    /// The handles of all pods that the term may be about.
    pub fn look_handles(&self, all: &ObjectCache<Namespace>) -> Vec<Handle> {
        let Some(selector) = &self.selector else {
            return Vec::new();
        };
        let namespaces: BTreeSet<Option<&str>> = match &self.namespace_selector {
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
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
    let near = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
    let apart = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let required = (near
        .and_then(|near| {
            near.required_during_scheduling_ignored_during_execution
                .as_ref()
        })
        .into_iter())
    .chain(apart.and_then(|apart| {
        apart
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    }));
    let preferred = (near
        .and_then(|near| {
            near.preferred_during_scheduling_ignored_during_execution
                .as_ref()
        })
        .into_iter())
    .chain(apart.and_then(|apart| {
        apart
            .preferred_during_scheduling_ignored_during_execution
            .as_ref()
    }));
    let preferred = preferred
        .flatten()
        .map(|preferred| &preferred.pod_affinity_term);
    let spread = pod
        .spec
        .iter()
        .flat_map(|spec| spec.topology_spread_constraints.iter().flatten());
    let terms = required
        .flatten()
        .chain(preferred)
        .map(|term| term.topology_key.as_str());
    terms
        .chain(spread.map(|constraint| constraint.topology_key.as_str()))
        .chain(DEFAULT_TOPOLOGIES)
}

/// What a pod on a node means for later pods that its terms are about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    Refuses,
    /// Negative if the pod would rather be alone.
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
pub(crate) struct Terms {
    pub near: Vec<Term>,
    pub apart: Vec<Term>,
    /// With weights, which are negative for anti-affinity.
    pub preferred: Vec<(Term, i64)>,
}

/// Upstream's weight of a required affinity of pods on nodes, when others are placed.
const REQUIRED_WEIGHT: i64 = 1;

impl Terms {
    #[must_use]
    pub(crate) fn of(pod: &Pod) -> Self {
        let Some(affinity) = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()) else {
            return Self::default();
        };
        let (near, apart) = (
            affinity.pod_affinity.as_ref(),
            affinity.pod_anti_affinity.as_ref(),
        );
        let required = |terms: Option<&Vec<PodAffinityTerm>>| {
            terms
                .into_iter()
                .flatten()
                .map(|term| Term::of(term, pod))
                .collect::<Vec<_>>()
        };
        let preferred = |terms: Option<&Vec<WeightedPodAffinityTerm>>, sign: i64| {
            let weighted = |term: &WeightedPodAffinityTerm| {
                (
                    Term::of(&term.pod_affinity_term, pod),
                    sign * i64::from(term.weight),
                )
            };
            terms
                .into_iter()
                .flatten()
                .map(weighted)
                .collect::<Vec<_>>()
        };
        let mut all_preferred = preferred(
            near.and_then(|near| {
                near.preferred_during_scheduling_ignored_during_execution
                    .as_ref()
            }),
            1,
        );
        all_preferred.extend(preferred(
            apart.and_then(|apart| {
                apart
                    .preferred_during_scheduling_ignored_during_execution
                    .as_ref()
            }),
            -1,
        ));
        Self {
            near: required(near.and_then(|near| {
                near.required_during_scheduling_ignored_during_execution
                    .as_ref()
            })),
            apart: required(apart.and_then(|apart| {
                apart
                    .required_during_scheduling_ignored_during_execution
                    .as_ref()
            })),
            preferred: all_preferred,
        }
    }

    /// What the terms mean for later pods, once the pod has a node.
    #[must_use]
    pub(crate) fn rules(self) -> Vec<Rule> {
        let refuses = self.apart.into_iter().map(|term| (term, Effect::Refuses));
        let near = self
            .near
            .into_iter()
            .map(|term| (term, Effect::Attracts(REQUIRED_WEIGHT)));
        let preferred = self
            .preferred
            .into_iter()
            .map(|(term, weight)| (term, Effect::Attracts(weight)));
        refuses
            .chain(near)
            .chain(preferred)
            .map(|(term, effect)| Rule { term, effect })
            .collect()
    }
}

/// The topologies of upstream's constraints for pods that have none.
pub(crate) const DEFAULT_TOPOLOGIES: [&str; 2] =
    ["kubernetes.io/hostname", "topology.kubernetes.io/zone"];
