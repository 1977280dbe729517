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

use crate::{History, Violation};
use evidence::Evidence;
use gaps::Gaps;
use leases::Leases;
use real_time::RealTime;

/// Checks a history against every [`Guarantee`](crate::Guarantee). It must hold every request that
/// was sent, in any order; one that is still in flight has an unknown outcome.
///
/// # Errors
/// The first contradiction that it finds, which need not be the earliest.
///
/// # Panics
/// If two requests write the same value.
pub fn check(history: &History) -> Result<(), Violation> {
    watches::check(history)?;
    let evidence = Evidence::collect(history)?;
    let real_time = RealTime::new(history);
    real_time.check(history, &evidence)?;
    let gaps = Gaps::new(&evidence);
    let spans = keys::check(history, &evidence, &gaps)?;
    let leases = Leases::new(history, &spans);
    leases.check(history, &real_time, &spans)?;
    removals::check(history, &evidence, &gaps, &real_time, &leases, &spans)?;
    gaps::check_fillable(history, &evidence, &real_time, &leases)
}
