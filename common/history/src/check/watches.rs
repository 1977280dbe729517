//! The order of each watch by itself. What its events say is evidence like any other.
//!
//! Every revision changes a watched key, so a complete watch delivers consecutive revisions.

use std::time::Duration;

use super::source::{Source, violation};
use crate::{Delivery, Event, Guarantee, History, Outcome, Request, Revision, Violation, Watch};

pub(super) fn check(history: &History) -> Result<(), Violation> {
    let compactions = compactions(history);
    for watch in &history.watches {
        let mut position = Position::new(history, watch);
        for (at, delivery) in &watch.deliveries {
            let requested = compactions.partition_point(|(invoked, _)| invoked <= at);
            let compactable = compactions[..requested]
                .last()
                .map_or(0, |(_, revision)| *revision);

            position
                .advance(watch, delivery, compactable)
                .map_err(|complaint| {
                    let source = Source::Watch {
                        client: watch.client,
                        member: watch.member,
                        at: *at,
                    };
                    violation(
                        history,
                        Guarantee::Watch,
                        &[source],
                        format!("{source} from r{} {complaint}", watch.from),
                    )
                })?;
        }
    }
    Ok(())
}

/// The highest revision that may have been compacted, from each time on.
fn compactions(history: &History) -> Vec<(Duration, Revision)> {
    let requests = history.operations.iter().filter_map(|operation| {
        match (&operation.request, &operation.outcome) {
            (Request::Compact { revision }, Outcome::Done(_) | Outcome::Unknown(_)) => {
                Some((operation.invoked, *revision))
            }
            _ => None,
        }
    });
    let mut compactions: Vec<_> = requests.collect();
    compactions.sort_unstable();

    let mut highest = 0;
    for (_, revision) in &mut compactions {
        highest = highest.max(*revision);
        *revision = highest;
    }
    compactions
}

struct Position {
    /// The revision that is due. A watch from revision 0 starts wherever the member is.
    next: Option<Revision>,
    compacted: bool,
}

impl Position {
    fn new(history: &History, watch: &Watch) -> Self {
        Self {
            next: (watch.from > 0).then(|| watch.from.max(history.revision + 1)),
            compacted: false,
        }
    }

    fn advance(
        &mut self,
        watch: &Watch,
        delivery: &Delivery,
        compactable: Revision,
    ) -> Result<(), String> {
        if self.compacted {
            return Err("continued after it was cancelled by a compaction".to_owned());
        }
        match *delivery {
            Delivery::Events(ref events) => {
                by_revision(events).try_for_each(|events| self.deliver(events[0].revision()))
            }
            Delivery::Previous(ref all) => {
                match all
                    .iter()
                    .find(|one| one.found.is_none() && one.revision > compactable)
                {
                    Some(one) => Err(format!(
                        "lacks the value of {} before r{}",
                        one.key, one.revision
                    )),
                    None => Ok(()),
                }
            }
            Delivery::Progress(revision) => match self.next {
                Some(next) if revision >= next => {
                    Err(format!("reported progress to r{revision} before r{next}"))
                }
                _ => Ok(()),
            },
            Delivery::Compacted(revision) if revision > compactable => Err(format!(
                "was cancelled by a compaction at r{revision}, which nobody had requested"
            )),
            Delivery::Compacted(revision) if revision <= watch.from => Err(format!(
                "was cancelled by a compaction at r{revision}, which removes nothing that it needs"
            )),
            Delivery::Compacted(_) => {
                self.compacted = true;
                Ok(())
            }
        }
    }

    fn deliver(&mut self, revision: Revision) -> Result<(), String> {
        match self.next.replace(revision.saturating_add(1)) {
            Some(next) if revision != next => {
                Err(format!("delivered r{revision} when r{next} was due"))
            }
            _ => Ok(()),
        }
    }
}

pub(super) fn by_revision(events: &[Event]) -> impl Iterator<Item = &[Event]> {
    events.chunk_by(|one, next| one.revision() == next.revision())
}
