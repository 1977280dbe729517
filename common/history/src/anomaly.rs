//! The kinds of violation that the checker tells apart, so that a frequent one hides no other.

use std::fmt;

use crate::{Guarantee, Violation};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub anomaly: Anomaly,
    pub violation: Violation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Anomaly {
    /// A read is older than what a client had seen before it was sent.
    StaleRead,
    /// A client sees the value of a write that was refused.
    AbortedRead,
    /// A response fits no order of the requests.
    WrongResponse,
    /// An acknowledged write is gone, or its revision is used again.
    LostWrite,
    /// A member holds a state that the store never had at that revision.
    Divergence,
    /// A revision or version does not follow from the changes.
    WrongRevision,
    /// A lease or its keys end at the wrong time.
    WrongLease,
    /// An event is not the change of its revision.
    WrongEvent,
    /// A watch leaves out revisions.
    SkippedEvents,
    /// A watch leaves out just the revision of a compaction, which a compaction must keep.
    SkippedCompactRevision,
    /// A watch delivers a revision again.
    RepeatedEvents,
    /// A watch delivers a revision before the first that it asked for.
    EventsBeforeStart,
    /// A progress notification overtakes events.
    EarlyProgress,
    /// A progress notification would make a client resume before the watch's position.
    BackwardProgress,
    /// An event lacks the previous value, although no compaction has removed it.
    MissingPreviousValue,
    /// A watch is cancelled for a compaction that does not concern it, or goes on after one.
    WrongCancellation,
}

impl Finding {
    /// For a violation that only its guarantee tells from others.
    pub(crate) fn of(violation: Violation) -> Self {
        let anomaly = match violation.guarantee {
            Guarantee::Linearizability => Anomaly::WrongResponse,
            Guarantee::Durability => Anomaly::LostWrite,
            Guarantee::Agreement => Anomaly::Divergence,
            Guarantee::Revisions => Anomaly::WrongRevision,
            Guarantee::Watch => Anomaly::WrongEvent,
            Guarantee::Lease => Anomaly::WrongLease,
        };
        Self { anomaly, violation }
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::StaleRead => "stale-read",
            Self::AbortedRead => "aborted-read",
            Self::WrongResponse => "wrong-response",
            Self::LostWrite => "lost-write",
            Self::Divergence => "divergence",
            Self::WrongRevision => "wrong-revision",
            Self::WrongLease => "wrong-lease",
            Self::WrongEvent => "wrong-event",
            Self::SkippedEvents => "skipped-events",
            Self::SkippedCompactRevision => "skipped-compact-revision",
            Self::RepeatedEvents => "repeated-events",
            Self::EventsBeforeStart => "events-before-start",
            Self::EarlyProgress => "early-progress",
            Self::BackwardProgress => "backward-progress",
            Self::MissingPreviousValue => "missing-previous-value",
            Self::WrongCancellation => "wrong-cancellation",
        })
    }
}
