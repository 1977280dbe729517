//! Fair queuing of requests: a small version of Kubernetes' API Priority and Fairness.
//!
//! [`classify()`] assigns a request to a flow, which is a priority level and a user. Each level has
//! its own seats, so a flood in one level does not affect the others. [`Seats`] gives a free seat
//! to the user with the fewest, so a flood from one user delays another by at most one request.
//! Levels and rules are upstream's, simplified and fixed: there are no FlowSchema objects.
//!
//! A write gets a seat only while its namespace, whoever writes to it, holds fewer than its user
//! could still take. So a webhook that hangs for a namespace takes at most half of the seats, the
//! next one half of the rest, and the controllers still serve the others.
//!
//! Pure state machine: time is an argument, and [`super::http`] does the waiting.

mod classify;
mod seats;
#[cfg(test)]
mod tests;

pub(crate) use classify::classify;
pub(crate) use seats::{Outcome, Seats, Ticket};

use crate::limits;

/// A priority level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Leader election leases of controllers and schedulers.
    LeaderElection,
    /// A node's own object and lease. If they are late, its pods are evicted.
    NodeHigh,
    /// Other requests from nodes.
    System,
    /// Controllers and schedulers.
    WorkloadHigh,
    /// Service accounts.
    WorkloadLow,
    /// Other authenticated users.
    GlobalDefault,
    /// Anonymous requests.
    CatchAll,
}

impl Level {
    #[cfg(test)]
    const ALL: [Self; 7] = [
        Self::LeaderElection,
        Self::NodeHigh,
        Self::System,
        Self::WorkloadHigh,
        Self::WorkloadLow,
        Self::GlobalDefault,
        Self::CatchAll,
    ];

    /// Concurrent requests.
    pub(crate) const fn seats(self) -> usize {
        match self {
            Self::LeaderElection => limits::LEADER_ELECTION_SEATS,
            Self::NodeHigh => limits::NODE_HIGH_SEATS,
            Self::System => limits::SYSTEM_SEATS,
            Self::WorkloadHigh => limits::WORKLOAD_HIGH_SEATS,
            Self::WorkloadLow => limits::WORKLOAD_LOW_SEATS,
            Self::GlobalDefault => limits::GLOBAL_DEFAULT_SEATS,
            Self::CatchAll => limits::CATCH_ALL_SEATS,
        }
    }

    /// Concurrent requests per user. A quarter of the seats stays free for others, even if one
    /// user's requests never end.
    pub(crate) const fn seats_per_user(self) -> usize {
        self.seats() - self.seats().div_ceil(4)
    }
}

/// The requests that are queued together: one user's in one level and namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Flow {
    pub level: Level,
    pub user: String,
    /// The namespace that is written to. Empty for requests that no webhook of a namespace can hold
    /// up.
    pub namespace: String,
}
