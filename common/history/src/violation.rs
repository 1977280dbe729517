//! The checker's verdict on a history that no correct store could have produced.

use std::fmt;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// One fault often breaks several guarantees. This is the most specific one that the first
    /// contradiction shows.
    pub guarantee: Guarantee,
    /// Calls an operation `#N`, by its index.
    pub explanation: String,
    /// Indexes of the few operations that contradict each other, in ascending order.
    pub operations: Vec<usize>,
    /// About when the contradiction became visible.
    pub at: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Guarantee {
    /// Each request takes effect at one instant between its invocation and its response.
    Linearizability,
    /// No acknowledged write is lost.
    Durability,
    /// All members have the same state at the same revision.
    Agreement,
    /// Each change takes the next revision, and create revisions and versions follow from the
    /// changes.
    Revisions,
    /// A watch delivers each revision once, whole and in order.
    Watch,
    /// A lease lasts for its TTL, and its keys end with it in one revision.
    Lease,
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Linearizability => "linearizability",
            Self::Durability => "durability",
            Self::Agreement => "agreement",
            Self::Revisions => "revisions",
            Self::Watch => "watch",
            Self::Lease => "lease",
        })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} violation at {:.3} s: {}",
            self.guarantee,
            self.at.as_secs_f64(),
            self.explanation
        )
    }
}

impl std::error::Error for Violation {}
