//! Topology spread constraints: pods of a kind are spread evenly over the domains of a topology.

use k8s_openapi::api::core::v1::{Pod, TopologySpreadConstraint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelectorRequirement;
use kontiki_informers::object::Object;
use kontiki_rules::affinity;
use kontiki_schema::selector::LabelSelector;

use super::tally::Tally;
use crate::filter::{PodInfo, untolerated};
use crate::refusal::Refusal;
use crate::view::node::PlacedPod;
use crate::view::terms::{DEFAULT_TOPOLOGIES, PodLabels, Term};
use crate::view::{Candidate, ClusterView, NodeId};

const UNEVEN: &str = "node(s) didn't match pod topology spread constraints";
const NO_DOMAIN: &str =
    "node(s) didn't match pod topology spread constraints (missing required label)";
const DEFAULT_SKEWS: [i64; 2] = [3, 5];

#[derive(Clone, Debug)]
struct Constraint {
    pods: Term,
    skew_max: i64,
    domains_min: usize,
    /// Whether nodes count that the pod's node affinity excludes.
    ignores_affinity: bool,
    /// Whether nodes count that have taints which the pod does not tolerate.
    ignores_taints: bool,
}

impl Constraint {
    fn of(constraint: &TopologySpreadConstraint, pod: &Pod) -> Self {
        // Pods from before Kubernetes 1.34 lack these requirements in their selectors.
        let is_same = |key: &String| {
            let values = Some(vec![pod.label(key)?.to_owned()]);
            Some(LabelSelectorRequirement {
                key: key.clone(),
                operator: "In".into(),
                values,
            })
        };
        let mut selector = constraint.label_selector.clone();
        if let Some(selector) = &mut selector {
            let same = constraint
                .match_label_keys
                .iter()
                .flatten()
                .filter_map(is_same);
            selector
                .match_expressions
                .get_or_insert_default()
                .extend(same);
        }
        let selector = selector.and_then(LabelSelector::of_object);

        let is = |policy: &Option<String>, wanted: &str| policy.as_deref() == Some(wanted);
        Self {
            pods: Term::local(&constraint.topology_key, selector, pod),
            skew_max: constraint.max_skew.into(),
            domains_min: constraint
                .min_domains
                .and_then(|least| usize::try_from(least).ok())
                .unwrap_or(1),
            ignores_affinity: is(&constraint.node_affinity_policy, "Ignore")
                || !affinity::is_selective(pod),
            ignores_taints: !is(&constraint.node_taints_policy, "Honor"),
        }
    }

    /// A preference of upstream for pods without constraints.
    fn default(topology_key: &str, skew_max: i64, selector: &LabelSelector, pod: &Pod) -> Self {
        let pods = Term::local(topology_key, Some(selector.clone()), pod);
        Self {
            pods,
            skew_max,
            domains_min: 1,
            ignores_affinity: !affinity::is_selective(pod),
            ignores_taints: true,
        }
    }

    fn includes(&self, info: &PodInfo<'_>, found: &Candidate<'_>) -> bool {
        (self.ignores_affinity || affinity::accepts(info.pod, found.node))
            && (self.ignores_taints
                || untolerated(info.pod, found.node, &["NoSchedule", "NoExecute"])
                    .next()
                    .is_none())
    }
}

fn constraints(pod: &Pod, when_unsatisfiable: WhenUnsatisfiable) -> Vec<Constraint> {
    let all = pod
        .spec
        .iter()
        .flat_map(|spec| spec.topology_spread_constraints.iter().flatten());
    all.filter(|found| found.when_unsatisfiable == when_unsatisfiable.name())
        .map(|found| Constraint::of(found, pod))
        .collect()
}

/// The pods that required constraints are about.
pub(super) fn required_terms(pod: &Pod) -> impl Iterator<Item = Term> {
    constraints(pod, WhenUnsatisfiable::DoNotSchedule)
        .into_iter()
        .map(|constraint| constraint.pods)
}

/// A constraint with the pods that are there already.
#[derive(Debug)]
struct Counted<'a> {
    constraint: Constraint,
    tally: Tally<'a>,
    /// Whether each node counts.
    included: Vec<bool>,
    /// Whether each domain has a node that counts.
    domains: Vec<bool>,
}

/// An empty tally for each constraint.
fn tallies<'a>(view: &'a ClusterView, constraints: &[Constraint]) -> Vec<Tally<'a>> {
    constraints
        .iter()
        .map(|constraint| Tally::new(view.topology(&constraint.pods.topology_key)))
        .collect()
}

/// Adds the pods that a constraint is about, on nodes that are included.
fn add_pods(
    view: &ClusterView,
    constraint: &Constraint,
    tally: &mut Tally<'_>,
    is_included: impl Fn(NodeId) -> bool,
) {
    for entry in view
        .pods_of(&constraint.pods)
        .filter(|entry| !entry.what.is_terminating)
    {
        tally.add_pods(entry.pods.iter().filter(|(node, _)| is_included(**node)), 1);
    }
}

/// Counts the pods of required constraints. A node needs all their topologies to be included.
fn count<'a>(
    view: &'a ClusterView,
    info: &PodInfo<'_>,
    constraints: Vec<Constraint>,
) -> Vec<Counted<'a>> {
    if constraints.is_empty() {
        return Vec::new();
    }

    let tallies = tallies(view, &constraints);
    let has_all = |node: NodeId| tallies.iter().all(|tally| tally.at(node).is_some());
    let nodes: Vec<Candidate<'_>> = view.nodes().filter(|found| has_all(found.id)).collect();

    let mut counted = Vec::new();
    for (constraint, mut tally) in constraints.into_iter().zip(tallies) {
        let mut included = vec![false; view.id_end()];
        let mut domains = vec![false; tally.domain_end()];
        for found in nodes
            .iter()
            .filter(|found| constraint.includes(info, found))
        {
            included[found.id.index()] = true;
            if let Some(domain) = tally.domain(found.id) {
                domains[domain] = true;
            }
        }

        add_pods(view, &constraint, &mut tally, |node| included[node.index()]);
        counted.push(Counted {
            constraint,
            tally,
            included,
            domains,
        });
    }
    counted
}

/// The constraints that a node must satisfy.
#[derive(Debug)]
pub(crate) struct Spread<'a> {
    view: &'a ClusterView,
    required: Vec<Required<'a>>,
}

/// A constraint that filters nodes.
#[derive(Debug)]
struct Required<'a> {
    counted: Counted<'a>,
    /// The least number of pods in any domain.
    least: i64,
    /// Whether the new pod is counted itself.
    selects_own: bool,
}

/// A constraint's `whenUnsatisfiable`.
#[derive(Clone, Copy)]
enum WhenUnsatisfiable {
    DoNotSchedule,
    ScheduleAnyway,
}

impl WhenUnsatisfiable {
    fn name(self) -> &'static str {
        match self {
            Self::DoNotSchedule => "DoNotSchedule",
            Self::ScheduleAnyway => "ScheduleAnyway",
        }
    }
}

impl<'a> Spread<'a> {
    pub(crate) fn of(info: &PodInfo<'_>, view: &'a ClusterView) -> Self {
        let labels = PodLabels::of(info.pod);
        let constraints = constraints(info.pod, WhenUnsatisfiable::DoNotSchedule);
        let with_least = |counted: Counted<'a>| Required {
            selects_own: counted.constraint.pods.selects(&labels, &view.namespaces),
            least: counted.least(),
            counted,
        };
        let required = count(view, info, constraints)
            .into_iter()
            .map(with_least)
            .collect();
        Self { view, required }
    }

    /// Why the pod cannot run on the node.
    pub(crate) fn refusal(&self, node: NodeId) -> Option<Refusal> {
        self.required.iter().find_map(|required| {
            let Some(pods) = required.counted.tally.at(node) else {
                return Some(Refusal::always(NO_DOMAIN));
            };
            let skew = pods + i64::from(required.selects_own) - required.least;
            (skew > required.counted.constraint.skew_max).then(|| Refusal::for_now(UNEVEN))
        })
    }

    /// Counts a pod on the node as one more (1) or one less (-1).
    pub(crate) fn shift(&mut self, placed: &PlacedPod, node: NodeId, by: i64) {
        for Required { counted, least, .. } in &mut self.required {
            let is_selected = counted
                .constraint
                .pods
                .selects(&placed.look, &self.view.namespaces);
            if is_selected && !placed.look.is_terminating && counted.included[node.index()] {
                counted.tally.add(node, by);
                *least = counted.least();
            }
        }
    }
}

impl Counted<'_> {
    /// Too few domains are treated as if there were an empty one.
    fn least(&self) -> i64 {
        let domains = self
            .domains
            .iter()
            .enumerate()
            .filter(|(_, is_included)| **is_included);
        let pods: Vec<i64> = domains
            .map(|(domain, _)| self.tally.in_domain(domain))
            .collect();
        if pods.len() < self.constraint.domains_min {
            0
        } else {
            pods.into_iter().min().unwrap_or(0)
        }
    }
}

/// How well each candidate satisfies the pod's preferences, or upstream's for pods without
/// constraints: from 0 to 100.
pub(crate) fn scores(
    info: &PodInfo<'_>,
    view: &ClusterView,
    candidates: &[Candidate<'_>],
) -> Vec<i64> {
    const MAX: i64 = 100;
    let is_default = info.pod.spec.as_ref().is_none_or(|spec| {
        spec.topology_spread_constraints
            .iter()
            .flatten()
            .next()
            .is_none()
    });
    let constraints = if is_default {
        defaults(info.pod, view)
    } else {
        constraints(info.pod, WhenUnsatisfiable::ScheduleAnyway)
    };
    if constraints.is_empty() {
        return vec![0; candidates.len()];
    }

    // A node without a zone can still be compared by its own pods, unless the user wants both.
    let needed = if is_default {
        Vec::new()
    } else {
        tallies(view, &constraints)
    };
    let is_ignored = |node: NodeId| needed.iter().any(|tally| tally.domain(node).is_none());

    // Unlike a requirement, a preference needs no minimum, so only the nodes that have such pods
    // are read.
    let count = |constraint: &Constraint| {
        let mut tally = Tally::new(view.topology(&constraint.pods.topology_key));
        let includes = |node| {
            view.candidate_of(node)
                .is_some_and(|found| constraint.includes(info, &found))
        };
        add_pods(view, constraint, &mut tally, |node| {
            !is_ignored(node) && includes(node)
        });

        // The last element is for nodes without a domain.
        let mut seen = vec![false; tally.domain_end() + 1];
        let compared = candidates.iter().filter(|found| !is_ignored(found.id));
        let domains = compared.map(|found| tally.domain(found.id).unwrap_or(tally.domain_end()));
        let domains = domains
            .filter(|domain| !std::mem::replace(&mut seen[*domain], true))
            .count();
        // More domains have fewer pods each.
        (tally, (domains as f64 + 2.0).ln(), constraint.skew_max)
    };
    let counted: Vec<(Tally<'_>, f64, i64)> = constraints.iter().map(count).collect();

    let cost = |found: &Candidate<'_>| {
        let of_constraint = |(tally, weight, skew_max): &(Tally<'_>, f64, i64)| {
            Some(tally.at(found.id)? as f64 * weight + (skew_max - 1) as f64)
        };
        let sum: f64 = counted.iter().filter_map(of_constraint).sum();
        (!is_ignored(found.id)).then_some(sum.round() as i64)
    };
    let costs: Vec<Option<i64>> = candidates.iter().map(cost).collect();

    let least = costs.iter().flatten().copied().min().unwrap_or(0);
    let most = costs.iter().flatten().copied().max().unwrap_or(0);
    let score = |cost: Option<i64>| match cost {
        None => 0,
        Some(_) if most == 0 => MAX,
        Some(cost) => MAX * (most + least - cost) / most,
    };
    costs.into_iter().map(score).collect()
}

fn defaults(pod: &Pod, view: &ClusterView) -> Vec<Constraint> {
    match view.owners.selector(pod) {
        Some(selector) => {
            let defaults = DEFAULT_TOPOLOGIES.into_iter().zip(DEFAULT_SKEWS);
            defaults
                .map(|(key, skew_max)| Constraint::default(key, skew_max, &selector, pod))
                .collect()
        }
        None => Vec::new(),
    }
}
