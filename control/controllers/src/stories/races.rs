//! The races after which a step has several correct ends, in Kubernetes too.
//!
//! A recogniser looks at one object in the traces of two runs. If the race has taken place and has
//! gone differently, it says what the race leaves [`Open`]. Everything else is still compared.

mod cascades;
mod jobs;
mod open;
mod preemption;
#[cfg(test)]
mod tests;
mod volumes;
mod workloads;

use kontiki_informers::resource::Resource;
use serde_json::Value;

use self::open::Open;
use super::state::State;
use super::trace::{Id, Trace, is_a};

/// Looks at an object as it was before the step. Returns `None` unless its race has gone differently.
type Recogniser = fn(&Value, Runs<'_>) -> Option<Vec<Open>>;

const RACES: [(&str, Recogniser); 12] = [
    ("surplus replica", workloads::surplus_replica),
    ("two owners", cascades::two_owners),
    ("refused successor", workloads::refused_successor),
    ("freed revision", workloads::freed_revision),
    ("fullest node", workloads::fullest_node),
    ("reversed scaling", workloads::reversed_scaling),
    ("interrupted scale-down", workloads::interrupted_scale_down),
    ("non-blocking dependent", cascades::non_blocking_dependent),
    ("unseen progress", workloads::unseen_progress),
    ("unseen termination", jobs::unseen_termination),
    ("unseen nomination", preemption::unseen_nomination),
    ("last volume", volumes::last_volume),
];

/// Returns the names of the races that have gone differently.
///
/// # Errors
/// The difference between the two ends that the races do not explain.
pub(super) fn compare(calm: &Trace, faulty: &Trace) -> Result<Vec<&'static str>, String> {
    let runs = Runs { calm, faulty };

    let mut races = Vec::new();
    let mut open = Vec::new();
    for (name, recognise) in RACES {
        for touched in calm.before.iter().filter_map(|it| recognise(it, runs)) {
            races.push(name);
            open.extend(touched);
        }
    }
    races.dedup();

    let [expected, found] = runs.map(|run| State::of(&open::remainder(run, &open)));
    expected.difference(&found).map_or(Ok(races), Err)
}

/// The same step, without faults and with faults.
#[derive(Clone, Copy)]
struct Runs<'a> {
    calm: &'a Trace,
    faulty: &'a Trace,
}

impl<'a> Runs<'a> {
    fn iter(self) -> impl Iterator<Item = &'a Trace> {
        [self.calm, self.faulty].into_iter()
    }

    /// Returns a fact about the calm run, and then the same fact about the faulty run.
    fn map<T>(self, fact: impl Fn(&'a Trace) -> T) -> [T; 2] {
        [fact(self.calm), fact(self.faulty)]
    }

    fn both(self, holds: impl Fn(&'a Trace) -> bool) -> bool {
        holds(self.calm) && holds(self.faulty)
    }

    fn either(self, holds: impl Fn(&'a Trace) -> bool) -> bool {
        holds(self.calm) || holds(self.faulty)
    }

    fn differ_in<T: PartialEq>(self, fact: impl Fn(&'a Trace) -> T) -> bool {
        fact(self.calm) != fact(self.faulty)
    }
}

/// Returns the object's `Id` if it has one of these kinds.
fn id_if(object: &Value, kinds: &[Resource]) -> Option<Id> {
    let is_wanted = kinds.iter().any(|kind| is_a(object, kind));
    is_wanted.then(|| Id::of(object))
}
