//! Dynamic resource allocation: which devices of ResourceSlices a pod's ResourceClaims get.
//!
//! The [`Inventory`] knows what exists and what is taken. A pod's [`Demand`] is a filter like any
//! other: for each node, it gathers the `offers`, and runs a `search` that meets all `requests`.

mod allocation;
mod capacity;
pub(crate) mod claims;
mod demand;
pub(crate) mod extended;
mod inventory;
mod offers;
mod requests;
mod search;

pub(crate) use self::demand::{Assignment, Demand, Findings, Obstacle, Reservation};
pub use self::inventory::Inventory;

#[cfg(test)]
mod oracle;
