//! The scheduler's scores: those upstream plugins that apply here, with their default weights.
//!
//! Each score is between 0 and 100: least allocated (1), balanced allocation (1), preferred node affinity (2), affinity
//! between pods (2), topology spread (2) and untolerated PreferNoSchedule taints (3).

use super::affinity;
use super::filter::{PodInfo, untolerated};
use super::neighbours::tally::Tally;
use super::view::Candidate;
use super::view::node::NodeView;

const MAX: i64 = 100;

/// What other pods mean for the candidates.
#[derive(Debug)]
pub struct Neighbours<'a> {
    /// The affinity between the pod and those on nodes, by topology.
    pub attraction: &'a [Tally<'a>],
    /// How evenly the pods are spread with each candidate, from 0 to 100.
    pub spread: &'a [i64],
}

/// The total score of each candidate.
#[must_use]
pub fn scores(info: &PodInfo<'_>, candidates: &[Candidate<'_>], neighbours: &Neighbours<'_>) -> Vec<i64> {
    let preferences: Vec<i64> = candidates.iter().map(|found| affinity::preference(info.pod, found.node)).collect();
    let soft_taints = |found: &Candidate<'_>| match found.view.is_restricted {
        true => i64::try_from(untolerated(info, found.node, &["PreferNoSchedule"]).count()).unwrap_or(MAX),
        false => 0,
    };
    let taints: Vec<i64> = candidates.iter().map(soft_taints).collect();
    let most_preferred = preferences.iter().copied().max().unwrap_or(0);
    let most_taints = taints.iter().copied().max().unwrap_or(0);
    let attraction = attraction(candidates, neighbours.attraction);
    let others = attraction.iter().zip(neighbours.spread).map(|(attraction, spread)| 2 * attraction + 2 * spread);
    candidates
        .iter()
        .zip(preferences.iter().zip(&taints).zip(others))
        .map(|(found, ((preference, taints), others))| {
            let preferred = if most_preferred == 0 { 0 } else { MAX * preference / most_preferred };
            let untainted = if most_taints == 0 { MAX } else { MAX - MAX * taints / most_taints };
            allocation(info, found.view) + 2 * preferred + others + 3 * untainted
        })
        .collect()
}

/// Prefers nodes near pods with affinity, and far from those with anti-affinity.
fn attraction(candidates: &[Candidate<'_>], attraction: &[Tally<'_>]) -> Vec<i64> {
    let sum = |found: &Candidate<'_>| attraction.iter().filter_map(|tally| tally.at(found.id)).sum();
    let sums: Vec<i64> = candidates.iter().map(sum).collect();
    let (least, most) = (sums.iter().copied().min().unwrap_or(0), sums.iter().copied().max().unwrap_or(0));
    sums.into_iter().map(|sum| if most == least { 0 } else { MAX * (sum - least) / (most - least) }).collect()
}

/// Prefers nodes with free resources, and an even use of CPU and memory.
fn allocation(info: &PodInfo<'_>, view: &NodeView) -> i64 {
    let share = |name: &str| {
        let has = view.allocatable.get(name);
        let takes = view.requested_for_scoring.get(name) + info.request.for_scoring.get(name);
        (has > 0).then(|| takes.min(has) * 1000 / has)
    };
    let shares: Vec<i64> = ["cpu", "memory"].into_iter().filter_map(share).collect();
    let count = i64::try_from(shares.len()).unwrap_or(0);
    if count == 0 {
        return 0;
    }
    let free = shares.iter().map(|s| 1000 - s).sum::<i64>() * MAX / (1000 * count);
    // The standard deviation of two numbers is half their difference.
    let spread = if let [a, b] = shares.as_slice() { (a - b).abs() / 2 } else { 0 };
    free + (1000 - spread) * MAX / 1000
}
