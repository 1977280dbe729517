//! Leases: the replicated table, and the leader's expiry timers.
//!
//! Only the leader tracks deadlines. It revokes an expired lease with a replicated command, so
//! members never disagree. A lease may outlive its TTL but never ends early: a new leader restarts
//! every lease at its full TTL, and [`in_flight`] keeps a late revoke from hitting the wrong lease.

pub(crate) mod in_flight;
mod lessor;
pub mod table;

pub use lessor::{Lessor, Renewal};
