//! Decides whether a correct store could have produced a history, in O(n log n).
//!
//! A general linearizability checker searches for an order of the operations, which takes
//! exponential time when many outcomes are unknown. Here the store names the order: each change has
//! a revision, and each value names its write. So the checker collects the evidence for each
//! revision, and requires that all of it agrees with itself and with real time. A revision that
//! nobody saw is a *gap*, which a write of unknown outcome or the end of a lease must be able to
//! fill.
//!
//! It never reports a correct store, and so it gives the store the benefit of every doubt. It can
//! miss:
//! - A contradiction within gaps. It counts the requests that could fill them, but does not search
//!   for an assignment that satisfies all keys at once. A watcher that sees every revision leaves
//!   no gaps.
//! - A stale read that was invoked at the very instant at which the newer response arrived.
//! - The loss of the last writes, unless a linearizable request follows them. A replica may always
//!   be stale.
//! - A lease that lasts too long, a keep-alive that succeeds after a revoke, and a watch that stops
//!   delivering.

mod aborted;
mod evidence;
mod gaps;
mod keys;
mod leases;
mod real_time;
mod removals;
mod source;
#[cfg(test)]
mod tests;
mod watches;

use std::collections::BTreeSet;

use crate::{Anomaly, Finding, Guarantee, History, Violation};
use evidence::Evidence;
use gaps::Gaps;
use leases::Leases;
use real_time::RealTime;

/// Checks a history against every [`Guarantee`]. It must hold every request that
/// was sent, in any order; one that is still in flight has an unknown outcome.
///
/// # Errors
/// The first contradiction that it finds, which need not be the earliest.
///
/// # Panics
/// If two requests write the same value.
pub fn check(history: &History) -> Result<(), Violation> {
    let first = watches::check(history).into_iter().next();
    match first.or_else(|| contradictions(history).into_iter().next()) {
        Some(finding) => Err(finding.violation),
        None => Ok(()),
    }
}

/// Like [`check`], but goes on after a violation, and returns one of each [`Anomaly`] that it
/// finds. One bug often shows as several.
///
/// # Panics
/// If two requests write the same value.
pub fn findings(history: &History) -> Vec<Finding> {
    let mut findings = watches::check(history);
    findings.extend(aborted::check(history));

    // Nothing can be built on evidence that contradicts itself. Without the watches, and then
    // without the replicas, the rest may be consistent enough to show what else is wrong.
    let contradicted = contradictions(history);
    if !contradicted.is_empty() {
        findings.extend(contradicted);

        let mut rest = history.clone();
        rest.watches.clear();
        findings.extend(contradictions(&rest));
        rest.replicas.clear();
        findings.extend(contradictions(&rest));
    }

    let mut seen = BTreeSet::new();
    findings.retain(|finding| seen.insert(finding.anomaly));
    findings
}

/// The first violation of each rule whose premises hold.
fn contradictions(history: &History) -> Vec<Finding> {
    let evidence = match Evidence::collect(history) {
        Ok(evidence) => evidence,
        Err(violation) => return vec![Finding::of(violation)],
    };

    let real_time = RealTime::new(history);
    let mut findings = Vec::new();
    if let Err(violation) = real_time.check(history, &evidence) {
        let anomaly = match violation.guarantee {
            Guarantee::Linearizability => Anomaly::StaleRead,
            _ => Anomaly::WrongRevision,
        };
        findings.push(Finding { anomaly, violation });
    }

    let gaps = Gaps::new(&evidence);
    let spans = match keys::check(history, &evidence, &gaps) {
        Ok(spans) => spans,
        Err(violation) => {
            findings.push(Finding::of(violation));
            return findings;
        }
    };

    let leases = Leases::new(history, &spans);
    let verdicts = [
        leases.check(history, &real_time, &spans),
        removals::check(history, &evidence, &gaps, &real_time, &leases, &spans),
        gaps::check_fillable(history, &evidence, &real_time, &leases),
    ];
    findings.extend(
        verdicts
            .into_iter()
            .filter_map(Result::err)
            .map(Finding::of),
    );
    findings
}
