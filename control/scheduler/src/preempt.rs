//! Preemption: which pods of a lower priority have to go, so that a pod can run.
//!
//! All victims are on one node. Upstream's order decides which: as few violated disruption budgets
//! as possible, then the least important victims, then the fewest.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object::Object;
use kontiki_informers::pods;

use self::budgets::Budgets;
use super::decide::{message, search_order};
use super::incoming::Incoming;
use super::limits;
use super::view::node::PlacedPod;
use super::view::{Candidate, ClusterView};
use crate::view::priority;

mod budgets;

/// The reason of the condition `DisruptionTarget` of victims.
pub(crate) const REASON: &str = "PreemptionByScheduler";
const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

#[derive(Clone, Debug)]
pub enum Preemption {
    /// The pod can have the node once the victims are gone.
    Victims {
        node: String,
        victims: Vec<Arc<Pod>>,
    },
    /// An earlier preemption is under way, or the pod must not preempt others.
    Ineligible {
        message: String,
    },
    Futile {
        message: String,
    },
}

impl Preemption {
    /// Describes the outcome for events and conditions.
    pub fn message(&self) -> String {
        match self {
            Self::Victims { node, victims } => {
                let count = victims.len();
                format!(
                    "preemption: found a potential placement for pod on node {node}, preempting {count} victims"
                )
            }
            Self::Ineligible { message } | Self::Futile { message } => {
                format!("preemption: {message}")
            }
        }
    }
}

/// Finds victims for a pod that no node can run. `tie` is as in [`super::decide::schedule`].
pub fn preempt(view: &ClusterView, pod: &Pod, tie: &mut dyn FnMut(usize) -> usize) -> Preemption {
    let nodes = view.node_count();
    if pod
        .spec
        .as_ref()
        .and_then(|spec| spec.preemption_policy.as_deref())
        == Some("Never")
    {
        return Preemption::Ineligible {
            message: "not eligible due to preemptionPolicy=Never.".into(),
        };
    }

    let Ok(mut incoming) = Incoming::of(pod, view) else {
        return Preemption::Futile {
            message: message(nodes, &[(NOT_HELPFUL.into(), nodes)].into()),
        };
    };
    if is_under_way(&mut incoming) {
        return Preemption::Ineligible {
            message: "not eligible due to a terminating pod on the nominated node.".into(),
        };
    }

    let has_victims = view.has_below(priority(pod));
    let budgets = Budgets::of(view);
    let mut choices: Vec<Choice<'_>> = Vec::new();
    let mut reasons: BTreeMap<Cow<'static, str>, usize> = BTreeMap::new();

    for position in search_order(nodes, tie) {
        let found = view.node_at(position);
        let result = match incoming.refusal(found) {
            Some(refusal) if refusal.is_final => Err(vec![NOT_HELPFUL.into()]),
            _ if has_victims => choose(&mut incoming, found, &budgets),
            _ => Err(vec![NO_VICTIMS.into()]),
        };
        match result {
            Ok(choice) => choices.push(choice),
            Err(why) => why
                .into_iter()
                .for_each(|reason| *reasons.entry(reason).or_insert(0) += 1),
        }

        // As upstream, a tenth of the nodes is enough to choose from.
        let is_enough = choices.len() >= (nodes / 10).max(limits::NODES_COMPARED_MIN);
        if is_enough && choices.iter().any(|choice| choice.violations == 0) {
            break;
        }
    }

    if incoming.device_error().is_some() {
        choices.clear();
    }
    match choices.into_iter().min_by_key(Choice::cost) {
        Some(choice) => {
            let victims = choice
                .victims
                .into_iter()
                .map(|placed| Arc::clone(&placed.pod))
                .collect();
            Preemption::Victims {
                node: choice.node.to_owned(),
                victims,
            }
        }
        None => Preemption::Futile {
            message: message(nodes, &reasons),
        },
    }
}

/// Whether victims of the pod are still terminating on the node that it waits for.
fn is_under_way(incoming: &mut Incoming<'_>) -> bool {
    let view = incoming.view;
    let own = priority(incoming.info.pod);
    let Some(found) = view
        .nomination(&incoming.info.pod.key())
        .and_then(|node| view.candidate(node))
    else {
        return false;
    };

    let is_victim = |placed: &Arc<PlacedPod>| {
        let target = pods::condition(&placed.pod, "DisruptionTarget");
        placed.pod.is_terminating()
            && priority(&placed.pod) < own
            && target.is_some_and(|condition| condition.reason.as_deref() == Some(REASON))
    };
    // If the node can no longer run the pod at all, there is no point in waiting for it.
    found.view.pods().any(is_victim)
        && incoming
            .refusal(found)
            .is_none_or(|refusal| !refusal.is_final)
}

/// Victims on one node, the most important first.
struct Choice<'a> {
    node: &'a str,
    victims: Vec<&'a Arc<PlacedPod>>,
    /// How many of them their disruption budgets protect.
    violations: usize,
}

impl Choice<'_> {
    fn cost(&self) -> (usize, i32, i64, usize, Reverse<Timestamp>) {
        let highest = self
            .victims
            .first()
            .map_or(i32::MIN, |victim| priority(&victim.pod));
        // Each pod counts, also those of a negative priority.
        let sum = self
            .victims
            .iter()
            .map(|victim| i64::from(priority(&victim.pod)) - i64::from(i32::MIN))
            .sum();
        let important = self
            .victims
            .iter()
            .filter(|victim| priority(&victim.pod) == highest);
        let oldest = important
            .map(|victim| started_at(&victim.pod))
            .min()
            .unwrap_or(Timestamp::MAX);
        (
            self.violations,
            highest,
            sum,
            self.victims.len(),
            Reverse(oldest),
        )
    }
}

fn started_at(pod: &Pod) -> Timestamp {
    pod.status
        .as_ref()
        .and_then(|status| status.start_time.as_ref())
        .map_or(Timestamp::MAX, |time| time.0)
}

/// The victims that the pod needs on this node, or why there are none. First, all pods of a lower
/// priority are taken away. Then as many as possible come back, the protected and the important
/// ones first.
fn choose<'a>(
    incoming: &mut Incoming<'a>,
    found: Candidate<'a>,
    budgets: &Budgets<'_>,
) -> Result<Choice<'a>, Vec<Cow<'static, str>>> {
    let own = priority(incoming.info.pod);
    let mut lower: Vec<&'a Arc<PlacedPod>> = found
        .view
        .pods()
        .filter(|placed| priority(&placed.pod) < own)
        .collect();
    if lower.is_empty() {
        return Err(vec![NO_VICTIMS.into()]);
    }

    let mut rest = found.view.clone();
    for placed in &lower {
        rest.remove(&placed.pod.key());
        incoming.shift(placed, found.id, -1);
    }
    let refusal = incoming.refusal_with(found, &rest);

    let mut choice = Choice {
        node: &found.view.name,
        victims: Vec::new(),
        violations: 0,
    };
    if refusal.is_none() {
        lower.sort_by_key(|placed| (Reverse(priority(&placed.pod)), started_at(&placed.pod)));
        let (violating, others) = budgets.divide(&lower);
        let protected = violating.into_iter().map(|placed| (placed, true));
        for (placed, is_violating) in
            protected.chain(others.into_iter().map(|placed| (placed, false)))
        {
            rest.add(Arc::clone(placed));
            incoming.shift(placed, found.id, 1);
            if incoming.refusal_with(found, &rest).is_some() {
                rest.remove(&placed.pod.key());
                incoming.shift(placed, found.id, -1);
                choice.victims.push(placed);
                choice.violations += usize::from(is_violating);
            }
        }
        choice
            .victims
            .sort_by_key(|placed| (Reverse(priority(&placed.pod)), started_at(&placed.pod)));
    }

    // Restore the removed pods before trying the next node.
    let removed = if refusal.is_none() {
        &choice.victims
    } else {
        &lower
    };
    for placed in removed {
        incoming.shift(placed, found.id, 1);
    }

    match refusal {
        Some(refusal) => Err(refusal.reasons),
        None => Ok(choice),
    }
}

#[cfg(test)]
mod tests;
