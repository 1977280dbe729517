//! Where the nodes' disks and the API disagree, and what a person can do about it. Pure.

use kontiki_rules::local_volumes::{Conflict, FormerAge, Verdict};

use super::SHOWN_MAX;
use super::holdings::{Answer, Found, Holdings};
use crate::commands::inspect::status::report::{Problem, warning};

const LIST: &str = "`kontiki volume list`";

pub fn of(holdings: &Holdings) -> Vec<Problem> {
    let of_nodes = holdings.answered().flat_map(|(node, it)| of_node(node, it));
    let mut problems: Vec<Problem> = of_nodes.collect();
    problems.extend(holdings.copies().filter_map(of_copy));
    problems
}

/// Works like [`of`], but only counts the problems beyond the first few.
pub fn abridged(holdings: &Holdings) -> Vec<Problem> {
    let mut problems = of(holdings);
    if problems.len() > SHOWN_MAX {
        let further = problems.split_off(SHOWN_MAX).len();
        let message = format!("local volumes have {further} more problems");
        problems.push(warning(message, format!("run {LIST}")));
    }
    problems
}

/// A line for each node whose copies are not known.
pub fn unchecked(holdings: &Holdings) -> Vec<String> {
    let line = |(node, answer): (&String, &Result<Answer, _>)| {
        let why = answer.as_ref().err()?;
        Some(format!(
            "The volumes of node {node} were not checked: {why}."
        ))
    };
    holdings.answers.iter().filter_map(line).collect()
}

fn of_node(node: &str, answer: &Answer) -> Vec<Problem> {
    let inventory = &answer.inventory;
    let mut problems = Vec::new();

    if let Some(problem) = &inventory.disk_problem {
        let message = format!("node {node} does not use its local volumes, so their pods wait");
        problems.push(warning(message, format!("on {node}, {problem}")));
    }

    for volume in inventory.survey.missing() {
        let owner = volume.claim.as_ref().unwrap_or(&volume.volume);
        problems.push(warning(
            format!("node {node} lacks the directory {} of {owner}", volume.directory()),
            format!("restore another copy if {LIST} shows one; else copy the files there, or delete the claim"),
        ));
    }

    for former in inventory.survey.former.values() {
        let state = match former.age {
            FormerAge::Stale => continue,
            FormerAge::Newer => "may be newer than its copy in the present data directory",
            FormerAge::Current => "is not in the data directory of the agent",
        };
        problems.push(warning(
            format!("on node {node}, the volume {} {state}", former.path),
            "start the agent with that data directory if it is the right one; else stop the pods, \
             add `.old` to the name of any copy in the agent's `volumes/`, and move this one there",
        ));
    }
    problems
}

fn of_copy(found: Found<'_>) -> Option<Problem> {
    let owner = found.claim().unwrap_or("an unknown claim");
    let copy = format!("the copy {} of {owner}", found.address());
    let restore = format!("to use it, run `{}`", found.restore_command());

    match found.verdict {
        // The former copy is reported.
        Verdict::Conflict(Conflict::Former) => None,
        Verdict::Conflict(conflict) => Some(warning(
            format!("{copy} is in conflict: {conflict}"),
            format!("compare the claim's copies in {LIST}, and restore one; {restore}"),
        )),
        Verdict::Unclaimed => Some(warning(
            format!("{copy} has no PersistentVolume"),
            format!("{restore}; if nobody needs it, delete the directory on the node"),
        )),
        Verdict::InUse | Verdict::Arriving | Verdict::Kept => None,
    }
}
