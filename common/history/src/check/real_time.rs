//! Requires that the order of revisions agrees with real time.
//!
//! Once any client has seen a revision, every later request must see at least that one, and every
//! later write must make a higher one. Events count too: a member delivers only what is committed.

use std::time::Duration;

use super::evidence::Evidence;
use super::source::{Source, violation};
use crate::{Delivery, Guarantee, History, Revision, Violation};

/// Each time that a client saw a higher revision than all before. Both times and revisions ascend.
pub(super) struct RealTime(Vec<Sighting>);

#[derive(Clone, Copy)]
pub(super) struct Sighting {
    pub at: Duration,
    pub revision: Revision,
    pub source: Source,
}

impl RealTime {
    pub(super) fn new(history: &History) -> Self {
        let mut sightings = Vec::new();
        for (index, operation) in history.operations.iter().enumerate() {
            let at = operation.completed;
            let source = Source::Operation(index);
            sightings.extend(operation.outcome.revision().map(|revision| Sighting {
                at,
                revision,
                source,
            }));
        }

        for watch in &history.watches {
            for &(at, ref delivery) in &watch.deliveries {
                let Delivery::Events(events) = delivery else {
                    continue;
                };
                let source = Source::watch(watch, at);
                sightings.extend(events.last().map(|event| Sighting {
                    at,
                    revision: event.revision(),
                    source,
                }));
            }
        }

        sightings.sort_by_key(|sighting| sighting.at);
        // Keep only new highs, so that the list is sorted by both time and revision.
        sightings.dedup_by(|later, kept| later.revision <= kept.revision);
        Self(sightings)
    }

    /// The first sighting of this revision or a higher one.
    pub(super) fn first_sighting(&self, revision: Revision) -> Option<Sighting> {
        self.0
            .get(
                self.0
                    .partition_point(|sighting| sighting.revision < revision),
            )
            .copied()
    }

    /// The time by which the revision had certainly been made.
    pub(super) fn deadline(&self, revision: Revision) -> Duration {
        self.first_sighting(revision)
            .map_or(Duration::MAX, |sighting| sighting.at)
    }

    pub(super) fn check(&self, history: &History, evidence: &Evidence) -> Result<(), Violation> {
        for (index, operation) in history.operations.iter().enumerate() {
            let source = Source::Operation(index);
            // The newest revision that the request came after.
            let (after, guarantee, did) = match (evidence.made[index], operation.outcome.revision())
            {
                (Some(made), _) => (made - 1, Guarantee::Revisions, "made"),
                (None, Some(read)) => (read, Guarantee::Linearizability, "was answered at"),
                (None, None) => continue,
            };
            let revision = evidence.made[index].unwrap_or(after);
            if after < history.revision {
                let explanation = format!(
                    "{source} {did} r{revision}, but the run began at r{}",
                    history.revision
                );
                return Err(violation(history, guarantee, &[source], explanation));
            }

            // Equal times say nothing about the order.
            if let Some(newer) = self
                .first_sighting(after + 1)
                .filter(|newer| newer.at < operation.invoked)
            {
                let explanation = format!(
                    "{source} {did} r{revision}, but {} had seen r{} {:.1?} before it was sent",
                    newer.source,
                    newer.revision,
                    operation.invoked - newer.at
                );
                return Err(violation(
                    history,
                    guarantee,
                    &[source, newer.source],
                    explanation,
                ));
            }
        }
        Ok(())
    }
}
