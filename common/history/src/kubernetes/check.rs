//! Decides whether a correct cluster could have produced a history.
//!
//! The watches give the order of all changes, so there is no order to search for. Reads are
//! compared with that timeline. What remains is to say whose each change was, and equal contents
//! cannot tell that. A successful write names its change. Each other change needs a write of
//! unknown outcome for itself alone, which is a bipartite matching.
//!
//! It gives the cluster the benefit of every doubt. It can miss:
//! - A second or refused write whose change a write of unknown outcome could have made as well.
//! - A read that is stale only in view of another client's 404 or 409, which name no version.
//! - A change after the end of the history, and a watch that stops delivering while another goes
//!   on.

mod matching;
mod model;
mod reads;
mod real_time;
#[cfg(test)]
mod tests;
mod timeline;
mod watches;
mod writes;

use std::time::Duration;

use self::real_time::RealTime;
use self::timeline::{Change, Timeline};
use super::{Guarantee, History, Object, Unobserved, Violation};

/// Checks a history against every [`Guarantee`], and returns all violations, the earliest first.
///
/// The history must hold every request that was sent. It must end with a successful create that
/// began after all other operations, so that watches which reach its version have shown every
/// effect.
///
/// # Errors
/// If the watches together leave out a version from the start of the history to its end.
pub fn check(history: &History) -> Result<Vec<Violation>, Unobserved> {
    watches::check_coverage(history)?;

    let mut violations = Vec::new();
    let timeline = Timeline::new(history, &mut violations);
    watches::check(history, &timeline, &mut violations);

    let evidence = Evidence {
        history,
        real_time: RealTime::new(history, &timeline),
        timeline,
    };
    let earliest = writes::check(&evidence, &mut violations);
    reads::check(&evidence, &earliest, &mut violations);

    violations.sort_by_key(|violation| violation.at);
    Ok(violations)
}

struct Evidence<'a> {
    history: &'a History,
    timeline: Timeline<'a>,
    real_time: RealTime,
}

impl Evidence<'_> {
    /// The next change of the object, if it had certainly happened before this time.
    fn superseded(&self, object: &Object, time: Duration) -> Option<&Change<'_>> {
        let later = self.timeline.later_changes(&object.name, object.version);
        let next = &self.timeline.changes[*later.first()?];
        (next.version() <= self.real_time.seen_before(time)).then_some(next)
    }

    /// A violation that the answer of one operation shows.
    fn blame(&self, operation: usize, guarantee: Guarantee, explanation: String) -> Violation {
        Violation {
            guarantee,
            explanation,
            operations: vec![operation],
            at: self.history.operations[operation].completed,
        }
    }
}
