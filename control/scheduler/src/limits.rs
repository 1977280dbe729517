//! Limits of the scheduler, and what happens when they are reached.

use std::time::Duration;

/// Bindings in flight; further decisions wait.
pub(crate) const BINDINGS_AT_ONCE_MAX: usize = 128;
/// The share of one namespace in them; its further pods wait, and let those of others pass.
pub(crate) const BINDINGS_PER_NAMESPACE_MAX: usize = 32;
/// Initial and maximum backoff of a pod, doubled with each failed attempt.
pub(crate) const BACKOFF_FIRST: Duration = Duration::from_secs(1);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Retry interval of unschedulable pods if nothing changes.
pub(crate) const UNSCHEDULABLE_RETRY: Duration = Duration::from_secs(300);
/// Decisions in a row before watch events are handled.
pub(crate) const DECISIONS_IN_A_ROW_MAX: usize = 128;
/// Labels whose topologies are kept up to date; others are computed for each decision.
pub(crate) const TOPOLOGIES_KEPT_MAX: usize = 32;
/// Up to this many nodes, a pod gets the best of all. In larger clusters, it gets the best of a
/// part: half of the nodes, down to a twentieth of them, but not fewer than this. These are
/// upstream's numbers.
pub(crate) const NODES_COMPARED_MIN: usize = 100;
