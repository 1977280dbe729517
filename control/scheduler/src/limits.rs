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
/// Devices of one claim, and pods that share one. The API refuses more.
pub(crate) const DEVICES_PER_CLAIM_MAX: usize = 32;
pub(crate) const CLAIM_CONSUMERS_MAX: usize = 256;
/// Devices that are allocated for one pod; one that needs more stays pending.
pub(crate) const DEVICES_PER_POD_MAX: usize = 256;
/// Steps of the search for a pod's devices, on all nodes together. If the quick one gives up, the
/// pod queues for a long one. If that gives up too, the pod stays pending.
pub(crate) const QUICK_SEARCH_STEPS: u64 = 50_000;
pub(crate) const LONG_SEARCH_STEPS: u64 = 1_000_000;
/// The scheduler pauses this long between long searches, so that they take about a tenth of the
/// scheduler's time at most.
pub(crate) const LONG_SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Further steps for each device of a node, and for running selectors on it.
pub(crate) const SEARCH_STEPS_PER_DEVICE: u64 = 32;
pub(crate) const SELECTOR_STEPS_PER_DEVICE: u64 = 256;
/// Lists of selectors whose verdicts a ResourceSlice caches; then it starts afresh.
pub(crate) const SELECTOR_VERDICTS_MAX: usize = 64;
/// The binding conditions of devices get this long. Then the devices are released. This is
/// upstream's default.
pub(crate) const DEVICE_BINDING_TIMEOUT_S: i64 = 600;
