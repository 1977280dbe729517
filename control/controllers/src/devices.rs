//! The controllers of dynamic resource allocation.
//!
//! The scheduler allocates a ResourceClaim and reserves it for a pod. These do what comes before
//! and after: they create it from a template, release it when its pods have ended, and evict pods
//! from tainted devices. A pod without claims never enters their queues.

mod generation;
mod reservations;

mod eviction;
mod taint_rules;

#[cfg(test)]
mod tests;

pub(crate) use self::eviction::DeviceEvictions;
pub(crate) use self::generation::ClaimGeneration;
pub(crate) use self::reservations::Reservations;
pub(crate) use self::taint_rules::TaintRules;

// Each of upstream's two controllers is two here, because a queue has the keys of one kind.
const CLAIM_CONTROLLER: &str = "resource-claim-controller";
const EVICTION_CONTROLLER: &str = "device-taint-eviction-controller";
