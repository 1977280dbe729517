//! Where a piece of evidence comes from, so that a violation can name it.

use std::fmt;
use std::time::Duration;

use crate::{Guarantee, History, Outcome, Violation, Watch};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Operation(usize),
    Watch {
        client: usize,
        member: usize,
        at: Duration,
    },
    Replica {
        member: usize,
    },
}

impl Source {
    pub(super) fn watch(watch: &Watch, at: Duration) -> Self {
        Self::Watch {
            client: watch.client,
            member: watch.member,
            at,
        }
    }

    /// The guarantee that this source breaks by being wrong: `otherwise` if it is an operation.
    pub(super) fn guarantee(self, otherwise: Guarantee) -> Guarantee {
        match self {
            Self::Operation(_) => otherwise,
            Self::Watch { .. } => Guarantee::Watch,
            Self::Replica { .. } => Guarantee::Agreement,
        }
    }

    pub(super) fn is_acknowledged(self, history: &History) -> bool {
        matches!(self, Self::Operation(index) if matches!(history.operations[index].outcome, Outcome::Done(_)))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operation(index) => write!(f, "#{index}"),
            Self::Watch { client, member, .. } => {
                write!(f, "the watch of client {client} on member {member}")
            }
            Self::Replica { member } => write!(f, "the replica of member {member}"),
        }
    }
}

/// A violation that became visible with the last of `sources`.
pub(super) fn violation(
    history: &History,
    guarantee: Guarantee,
    sources: &[Source],
    explanation: String,
) -> Violation {
    let mut operations = Vec::new();
    let mut at = None;
    for source in sources {
        match *source {
            Source::Operation(index) => {
                operations.push(index);
                at = at.max(Some(history.operations[index].completed));
            }
            Source::Watch { at: arrived, .. } => at = at.max(Some(arrived)),
            Source::Replica { .. } => {}
        }
    }

    operations.sort_unstable();
    operations.dedup();
    let end = || {
        history
            .operations
            .iter()
            .map(|operation| operation.completed)
            .max()
    };
    Violation {
        guarantee,
        explanation,
        operations,
        at: at.or_else(end).unwrap_or_default(),
    }
}
