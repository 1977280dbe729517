//! The scheduler's scores. Each rates a node from 0 to 100, and the pod's profile weights them.

use kontiki_rules::affinity;

use super::filter::{PodInfo, untolerated};
use super::incoming::Incoming;
use super::neighbours::spread;
use super::neighbours::tally::Tally;
use super::profile::{Packing, Score, Strategy};
use super::resources::Resources;
use super::view::Candidate;
use super::view::node::NodeView;

const MAX: i64 = 100;
/// Images below this size score nothing. Upstream's value.
const IMAGE_SIZE_MIN: i64 = 23 << 20;
/// Images of this size per container score the most. Upstream's value.
const IMAGE_SIZE_MAX: i64 = 1000 << 20;

/// The total score of each candidate, compared with the others.
pub(crate) fn scores(incoming: &Incoming<'_>, candidates: &[Candidate<'_>]) -> Vec<i64> {
    let info = &incoming.info;
    let profile = incoming.view.profiles.of(incoming.info.pod);
    let each =
        |score: &dyn Fn(&Candidate<'_>) -> i64| candidates.iter().map(score).collect::<Vec<_>>();

    let mut totals = vec![0; candidates.len()];
    for (score, weight) in &profile.weights {
        let scores = match score {
            Score::TaintToleration => normalized(each(&|found| soft_taints(info, found)))
                .map(|score| MAX - score)
                .collect(),
            Score::NodeAffinity => {
                normalized(each(&|found| affinity::preference(info.pod, found.node))).collect()
            }
            Score::PodTopologySpread => spread::scores(info, incoming.view, candidates),
            Score::InterPodAffinity => attraction(candidates, &incoming.pod_affinity.attraction()),
            Score::NodeResourcesFit => each(&|found| fit(info, found.view, &profile.strategy)),
            Score::NodeResourcesBalancedAllocation => each(&|found| balance(info, found.view)),
            Score::ImageLocality => image_locality(incoming, candidates),
            Score::VolumeBinding if incoming.volumes.waiting.is_empty() => continue,
            Score::VolumeBinding => each(&|found| {
                incoming
                    .view
                    .storage
                    .free_percent(&incoming.volumes, found.node)
            }),
            Score::DynamicResources => match &incoming.devices {
                Some(demand) => normalized(each(&|found| demand.score(&found.view.name))).collect(),
                None => continue,
            },
        };
        for (total, score) in totals.iter_mut().zip(scores) {
            *total += i64::from(*weight) * score;
        }
    }
    totals
}

/// Scales the values so that the largest is [`MAX`].
fn normalized(values: Vec<i64>) -> impl Iterator<Item = i64> {
    let most = values.iter().copied().max().unwrap_or(0).max(1);
    values.into_iter().map(move |value| MAX * value / most)
}

fn soft_taints(info: &PodInfo<'_>, found: &Candidate<'_>) -> i64 {
    if found.view.is_restricted {
        signed(untolerated(info.pod, found.node, &["PreferNoSchedule"]).count())
    } else {
        0
    }
}

/// Prefers nodes near pods with affinity, and far from those with anti-affinity.
fn attraction(candidates: &[Candidate<'_>], attraction: &[Tally<'_>]) -> Vec<i64> {
    let sum = |found: &Candidate<'_>| {
        attraction
            .iter()
            .filter_map(|tally| tally.at(found.id))
            .sum()
    };
    let sums: Vec<i64> = candidates.iter().map(sum).collect();

    let least = sums.iter().copied().min().unwrap_or(0);
    let most = sums.iter().copied().max().unwrap_or(0);
    sums.into_iter()
        .map(|sum| {
            if most == least {
                0
            } else {
                MAX * (sum - least) / (most - least)
            }
        })
        .collect()
}

/// Prefers empty nodes, or full ones.
fn fit(info: &PodInfo<'_>, view: &NodeView, strategy: &Strategy) -> i64 {
    let mut sum = 0;
    let mut weights = 0;
    for resource in &strategy.resources {
        // Otherwise free GPUs would attract pods that need none.
        let is_standard = matches!(
            resource.name.as_str(),
            "cpu" | "memory" | "ephemeral-storage"
        );
        if !is_standard && info.request.amounts.get(&resource.name) == 0 {
            continue;
        }

        let Some(used) = used_per_mille(info, view, &resource.name) else {
            continue;
        };
        let score = match strategy.r#type {
            Packing::LeastAllocated => 1000 - used,
            Packing::MostAllocated => used,
        };
        sum += score * i64::from(resource.weight());
        weights += i64::from(resource.weight());
    }
    sum * MAX / (1000 * weights.max(1))
}

/// Prefers nodes on which the pod evens out the use of CPU and memory. Only real requests count.
fn balance(info: &PodInfo<'_>, view: &NodeView) -> i64 {
    let evenness = |added: &Resources| {
        let used = |name| {
            let takes = view.requested.get(name).saturating_add(added.get(name));
            per_mille(takes, view.allocatable.get(name))
        };
        match ["cpu", "memory"].map(used) {
            // The standard deviation of two numbers is half their difference.
            [Some(cpu), Some(memory)] => (1000 - (cpu - memory).abs() / 2) * MAX / 1000,
            _ => MAX,
        }
    };

    // Upstream's scale: from 50 to 100, and 75 for no change.
    let gain = evenness(&info.request.amounts) - evenness(&Resources::default());
    MAX / 2 + (MAX / 2 + gain) / 2
}

/// The share of a resource in use once the pod is on the node. `None` if the node has none of it.
fn used_per_mille(info: &PodInfo<'_>, view: &NodeView, name: &str) -> Option<i64> {
    let has = view.allocatable.get(name);
    let takes = view
        .requested_for_scoring
        .get(name)
        .saturating_add(info.request.for_scoring.get(name));
    per_mille(takes, has)
}

fn per_mille(takes: i64, has: i64) -> Option<i64> {
    (has > 0).then(|| takes.min(has).saturating_mul(1000) / has)
}

/// Prefers nodes that have the pod's images. Rare images count less, or all their pods would pile
/// up on a few nodes.
fn image_locality(incoming: &Incoming<'_>, candidates: &[Candidate<'_>]) -> Vec<i64> {
    let specs = incoming.info.pod.spec.iter();
    let containers = specs.flat_map(|spec| {
        spec.containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
    });
    let images: Vec<_> = containers
        .map(|container| incoming.view.images.sizes(container.image.as_ref()?))
        .collect();
    if images.iter().all(Option::is_none) {
        return vec![0; candidates.len()];
    }

    let most = IMAGE_SIZE_MAX * signed(images.len().max(1));
    let nodes = signed(incoming.view.node_count());
    let score = |found: &Candidate<'_>| {
        let present = images
            .iter()
            .flatten()
            .filter_map(|sizes| Some(sizes.get(&found.id)? / nodes * signed(sizes.len())));
        let size = present.fold(0, i64::saturating_add);
        MAX * (size.clamp(IMAGE_SIZE_MIN, most) - IMAGE_SIZE_MIN) / (most - IMAGE_SIZE_MIN)
    };
    candidates.iter().map(score).collect()
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).expect("a count fits")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::decide::script::check;

    #[test]
    fn a_node_is_preferred_while_it_has_the_image() {
        check(
            "node a
             node b image=library/postgres:latest
             pod first image=postgres
             pod second image=postgres
             pod other image=postgres:17
             node b
             pod third image=postgres",
            expect![[r"
                first: b
                second: b
                other: a
                third: a
            "]],
        );
    }
}
