//! The scheduling decision, a pure function of the cluster's state and the pod.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::object::Object;
use kontiki_rules::keywords::{Keyword, SelectorOperator};

use super::incoming::Incoming;
use super::limits;
use super::profile::Profile;
use super::score::scores;
use super::view::{Candidate, ClusterView};
use crate::refusal::Refusal;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Bind {
        node: String,
    },
    /// The message is used for both the event and the condition.
    Unschedulable {
        message: String,
    },
}

/// Selects a node for the pod. `tie` picks one of that many equally good nodes; it should be
/// random, so that concurrent schedulers do not all choose the same one.
pub fn schedule(view: &ClusterView, pod: &Pod, tie: &mut dyn FnMut(usize) -> usize) -> Decision {
    match Incoming::of(pod, view) {
        Ok(mut incoming) => select(&mut incoming, tie),
        Err(why) => Decision::Unschedulable {
            message: no_nodes_available(view.node_count(), &why),
        },
    }
}

pub(crate) fn select(incoming: &mut Incoming<'_>, tie: &mut dyn FnMut(usize) -> usize) -> Decision {
    let view = incoming.view;
    let pod = incoming.info.pod;
    let nodes = view.node_count();

    // A nominated or required node needs no search.
    let nominated = view.nomination(&pod.key());
    let mut obvious = nominated
        .into_iter()
        .chain(only_node(pod))
        .filter_map(|node| view.candidate(node));
    if let Some(found) = obvious.find(|found| incoming.refusal(*found).is_none()) {
        return Decision::Bind {
            node: found.view.name.clone(),
        };
    }

    // Filter, until there are enough nodes to compare.
    let enough = feasible_nodes_to_find(nodes, view.profiles.of(pod));
    let mut candidates = Vec::new();
    let mut refusals: BTreeMap<Cow<'static, str>, usize> = BTreeMap::new();
    let mut count = |refusal: Refusal| {
        for reason in refusal.reasons {
            *refusals.entry(reason).or_insert(0) += 1;
        }
    };
    // Why these nodes are excluded only matters if no other is feasible.
    let mut excluded = Vec::new();

    for position in search_order(nodes, tie) {
        if incoming.info.selection.excludes(view.id_at(position)) {
            excluded.push(position);
            continue;
        }
        let found = view.node_at(position);
        match incoming.refusal(found) {
            Some(refusal) => count(refusal),
            None => candidates.push(found),
        }
        if candidates.len() >= enough {
            break;
        }
    }

    if let Some(message) = incoming.device_error() {
        return Decision::Unschedulable { message };
    }
    if candidates.is_empty() {
        excluded
            .into_iter()
            .filter_map(|position| incoming.refusal(view.node_at(position)))
            .for_each(count);
        return Decision::Unschedulable {
            message: message(nodes, &refusals),
        };
    }

    // Score, and break ties at random.
    let scores = scores(incoming, &candidates);
    let best = scores.iter().copied().max().unwrap_or(0);
    let winners: Vec<&Candidate<'_>> = candidates
        .iter()
        .zip(&scores)
        .filter(|(_, score)| **score == best)
        .map(|(found, _)| found)
        .collect();
    let chosen = tie(winners.len()) % winners.len();
    Decision::Bind {
        node: winners[chosen].view.name.clone(),
    }
}

/// Returns the node that the pod's affinity requires by name, as a DaemonSet's pods do. A search for
/// that node would read all nodes.
fn only_node(pod: &Pod) -> Option<&str> {
    let affinity = pod
        .spec
        .as_ref()?
        .affinity
        .as_ref()?
        .node_affinity
        .as_ref()?;
    let terms = &affinity
        .required_during_scheduling_ignored_during_execution
        .as_ref()?
        .node_selector_terms;
    // Terms are alternatives, so a second one could allow other nodes.
    let [term] = terms.as_slice() else {
        return None;
    };

    let field =
        term.match_fields.iter().flatten().find(|field| {
            field.key == "metadata.name" && SelectorOperator::In.is(&field.operator)
        })?;
    let [name] = field.values.as_deref()? else {
        return None;
    };
    Some(name)
}

/// The search ends once this many nodes have passed the filters.
fn feasible_nodes_to_find(nodes: usize, profile: &Profile) -> usize {
    let percentage = match profile.percentage_of_nodes {
        0 => 50_usize.saturating_sub(nodes / 125).max(5),
        chosen => chosen.into(),
    };
    (nodes * percentage / 100).max(limits::NODES_COMPARED_MIN)
}

/// The order in which the nodes are examined. In large clusters it begins anywhere and goes round
/// in large steps, so that nodes with similar names, which often share a zone, are not compared
/// with each other only.
pub(super) fn search_order(
    nodes: usize,
    tie: &mut dyn FnMut(usize) -> usize,
) -> impl Iterator<Item = usize> + use<> {
    let is_small = nodes <= limits::NODES_COMPARED_MIN;
    let start = if is_small { 0 } else { tie(nodes) };
    // A coprime step visits every node.
    let step = if is_small {
        1
    } else {
        (nodes * 5 / 8..)
            .find(|step| greatest_divisor(*step, nodes) == 1)
            .unwrap_or(1)
    };
    (0..nodes).map(move |turn| (start + turn * step) % nodes)
}

fn greatest_divisor(a: usize, b: usize) -> usize {
    if b == 0 {
        a
    } else {
        greatest_divisor(b, a % b)
    }
}

/// Sums up the refusals, as in `0/3 nodes are available: 1 node(s) were unschedulable, 2
/// Insufficient cpu.`
pub(super) fn message(nodes: usize, refusals: &BTreeMap<Cow<'static, str>, usize>) -> String {
    let mut reasons: Vec<String> = refusals
        .iter()
        .map(|(reason, count)| format!("{count} {reason}"))
        .collect();
    reasons.sort();
    no_nodes_available(nodes, &reasons.join(", "))
}

pub(crate) fn no_nodes_available(nodes: usize, why: &str) -> String {
    if nodes == 0 {
        return "no nodes available to schedule pods".into();
    }
    format!("0/{nodes} nodes are available: {why}.")
}

#[cfg(test)]
pub(super) mod script;
#[cfg(test)]
mod tests;
