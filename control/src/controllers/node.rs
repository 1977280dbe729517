//! The node lifecycle controllers: detect failed nodes and evict their pods.
//!
//! Agents send heartbeats by renewing a lease and updating the node's status. After the grace period without one, the
//! node is marked as Unknown and tainted ([`health`]). Its pods are marked as not ready, deleted when their toleration
//! expires, and finally removed without confirmation by the agent ([`eviction`]). Workload controllers replace a pod as
//! soon as it is marked for deletion.

pub(crate) use eviction::Evictions;
pub(crate) use eviction::tolerates;
pub(crate) use health::NodeHealth;

mod eviction;
mod health;

pub(super) const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub(super) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
pub(super) const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const COMPONENT: &str = "node-controller";

#[cfg(test)]
mod tests;
