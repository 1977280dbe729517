//! The revisions whose change nobody saw, and whether enough requests remain to have made them.

use std::time::Duration;

use super::evidence::{Change, Evidence};
use super::leases::Leases;
use super::real_time::RealTime;
use super::source::{Source, violation};
use crate::{Guarantee, History, Request, Revision, Violation};

/// The revisions are in ascending order.
pub(super) struct Gaps(Vec<Revision>);

impl Gaps {
    pub(super) fn new(evidence: &Evidence) -> Self {
        Self(
            evidence
                .revisions()
                .filter(|(_, change)| change.is_none())
                .map(|(revision, _)| revision)
                .collect(),
        )
    }

    /// The gaps above `after`, up to and including `until`.
    pub(super) fn between(&self, after: Revision, until: Revision) -> &[Revision] {
        let above = &self.0[self.0.partition_point(|gap| *gap <= after)..];
        &above[..above.partition_point(|gap| *gap <= until)]
    }
}

/// Each revision without a known request needs a cause of its own, which was possible before the
/// revision was seen.
pub(super) fn check_fillable(
    history: &History,
    evidence: &Evidence,
    real_time: &RealTime,
    leases: &Leases,
) -> Result<(), Violation> {
    let unseen = history
        .operations
        .iter()
        .zip(&evidence.made)
        .filter(|(operation, made)| {
            let writes = operation.request.puts().is_some()
                || matches!(
                    operation.request,
                    Request::Delete { .. } | Request::DeleteRange { .. }
                );
            writes && operation.outcome.is_unknown() && made.is_none()
        });
    let mut causes: Vec<Duration> = unseen
        .map(|(operation, _)| operation.invoked)
        .chain(leases.removals())
        .collect();
    causes.sort_unstable();

    let mut causes = causes.into_iter();
    for (revision, change) in evidence.revisions() {
        if matches!(
            change,
            Some((Change::Put(_), _) | (Change::Delete(_), Source::Operation(_)))
        ) {
            continue;
        }
        if causes
            .next()
            .is_none_or(|possible| possible > real_time.deadline(revision))
        {
            let witness = real_time
                .first_sighting(revision)
                .map(|sighting| sighting.source);
            let explanation = format!(
                "the store passed r{revision}, but no request or lease is left to have made it"
            );
            return Err(violation(
                history,
                Guarantee::Revisions,
                witness.as_slice(),
                explanation,
            ));
        }
    }
    Ok(())
}
