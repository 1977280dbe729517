//! A plan in words, for the terminal and for the web view.

use std::collections::BTreeMap;

use kontiki_control::plan::{Placement, Plan, Planned, Workload};

/// More pods of a workload are only counted by node.
const PODS_NAMED_MAX: usize = 10;

/// What happens to an object. `None` if nothing does.
pub fn verb(object: &Planned) -> Option<&'static str> {
    object
        .changes
        .then_some(match (object.before.is_null(), object.after.is_null()) {
            (true, _) => "create",
            (_, true) => "delete",
            _ => "change",
        })
}

pub fn summary(plan: &Plan) -> String {
    let count = |wanted| {
        plan.objects
            .iter()
            .filter(|object| verb(object) == wanted)
            .count()
    };
    let deleted = match count(Some("delete")) {
        0 => String::new(),
        deleted => format!("{deleted} to delete, "),
    };
    let problems = plan.problems.len();
    let doubt = if plan.is_fit_unknown {
        ", but the new pods may not fit"
    } else {
        ""
    };

    format!(
        "{} to create, {} to change, {deleted}{} unchanged; {problems} {}{doubt}.",
        count(Some("create")),
        count(Some("change")),
        count(None),
        if problems == 1 { "problem" } else { "problems" }
    )
}

/// A line for each pod, or for each node if there are many.
pub fn pods(
    Workload {
        created,
        deleted,
        preempted,
        ..
    }: &Workload,
) -> Vec<String> {
    let node = |pod: &Placement| pod.node.clone().unwrap_or_else(|| "no node yet".to_owned());
    let replaced = created.len().min(deleted.len());

    // A pod that keeps its name is its own replacement.
    let [created, deleted] = [(created, deleted), (deleted, created)].map(|(own, others)| {
        let mut sorted = Vec::from_iter(own);
        sorted.sort_by_cached_key(|pod| {
            (
                others.iter().all(|other| other.pod != pod.pod),
                pod.pod.clone(),
            )
        });
        sorted
    });

    let moves = deleted.iter().zip(&created).map(|(old, new)| {
        (
            "replace",
            *old,
            format!("on {}, by one on {}", node(old), node(new)),
        )
    });
    let more = created[replaced..]
        .iter()
        .map(|pod| ("create", *pod, format!("on {}", node(pod))));
    let fewer = deleted[replaced..]
        .iter()
        .map(|pod| ("delete", *pod, format!("on {}", node(pod))));
    let victims = preempted
        .iter()
        .map(|(pod, other)| ("preempt", pod, format!("on {}, for {other}", node(pod))));
    let all: Vec<_> = moves.chain(more).chain(fewer).chain(victims).collect();

    if all.len() <= PODS_NAMED_MAX {
        return all
            .iter()
            .map(|(verb, pod, place)| format!("{verb} {} {place}", pod.pod))
            .collect();
    }

    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for (verb, _, place) in &all {
        *counts.entry((verb, place)).or_default() += 1;
    }
    counts
        .iter()
        .map(|((verb, place), count)| format!("{verb} {count} {place}"))
        .collect()
}
