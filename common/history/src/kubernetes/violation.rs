//! The checker's verdicts on a history that it does not accept.

use std::fmt;
use std::time::Duration;

use super::ResourceVersion;

/// Something that no correct cluster shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub guarantee: Guarantee,
    pub explanation: String,
    /// Indexes of the few operations that it concerns.
    pub operations: Vec<usize>,
    /// About when it became visible.
    pub at: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarantee {
    /// A request takes effect at most once.
    AtMostOnce,
    /// A write that gets 2xx has taken effect at the version in its answer, or had nothing to
    /// change. No change is credited to two requests.
    Success,
    /// A request that gets 4xx, or an answer with `Retry-After`, never takes effect.
    Refusal,
    /// Each change comes from a request.
    Causality,
    /// A write that names a version changes only that version. A 404 or 409 fits a state that the
    /// object had during the request.
    Precondition,
    /// A consistent read shows every change that any client saw before the read began.
    Freshness,
    /// A read shows the state at its version.
    Snapshot,
    /// A watch delivers each change once and in order, and a bookmark overtakes none.
    Watch,
}

/// The watches have not covered the whole history, so the checker can say neither yes nor no.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unobserved {
    pub watched: ResourceVersion,
    pub seen: ResourceVersion,
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::AtMostOnce => "at-most-once",
            Self::Success => "success",
            Self::Refusal => "refusal",
            Self::Causality => "causality",
            Self::Precondition => "precondition",
            Self::Freshness => "freshness",
            Self::Snapshot => "snapshot",
            Self::Watch => "watch",
        })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at_s = self.at.as_secs_f64();
        write!(
            f,
            "{} violation at {at_s:.3} s: {}",
            self.guarantee, self.explanation
        )
    }
}

impl fmt::Display for Unobserved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { watched, seen } = self;
        write!(
            f,
            "clients saw {seen}, but the watches cover the history only up to {watched}"
        )
    }
}

impl std::error::Error for Unobserved {}
