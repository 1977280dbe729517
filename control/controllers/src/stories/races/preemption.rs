//! Races between a preemption and faults.

use kontiki_informers::resource::Resource;
use kontiki_schema::typed::core_v1::Pod;
use serde_json::Value;

use super::{Open, Runs, id_if};
use crate::stories::node;
use crate::stories::trace::{Id, Trace, Write};

/// A leader binds a preemptor without knowing its nomination: another leader has deleted the
/// victim, or the nomination was never stored. It takes the best node, which may be another.
pub(super) fn unseen_nomination(victim: &Value, runs: Runs<'_>) -> Option<Vec<Open>> {
    let Runs { calm, faulty } = runs;
    let victim_id = id_if(victim, &[Resource::POD])?;
    let eviction = faulty.writes_to(&victim_id).find(|it| it.deletes())?;

    let is_nomination = |write: &&Write| {
        let nominated = Pod::of(write.object()).status().nominated_node_name();
        !nominated.is_empty() && nominated == node::name(victim)
    };
    let preemptor = Id::of(calm.writes.iter().find(is_nomination)?.object());
    let bound_to = |run| binding(run, &preemptor).map(|write| node::name(write.object()));

    let is_unseen = eviction.term? != binding(faulty, &preemptor)?.term?
        || !faulty.writes.iter().any(|write| is_nomination(&write));
    let is_race = is_unseen && runs.differ_in(bound_to);
    is_race.then(|| vec![Open::Node(preemptor)])
}

/// Finds the write that ends the pod's wait for a node.
fn binding<'a>(run: &'a Trace, pod: &Id) -> Option<&'a Write> {
    let is_waiting = |it: &Value| Id::of(it) == *pod && !node::is_on_node(it);
    run.writes.iter().find(|write| write.ends(is_waiting))
}
