//! Tells a history that clients can have recorded from one that was damaged or edited.
//!
//! The checker takes the requests for granted, and computes with revisions.

use std::collections::BTreeMap;
use std::fmt;

use crate::{History, Request, Revision, Value};

/// No store gets this far, and the difference of any two smaller revisions is a number.
const REVISION_MAX: Revision = 1 << 61;

/// Why a history cannot be checked. It calls operations by their indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Invalid {
    NoOperations,
    SameValue { first: usize, second: usize },
    ReversedRange { operation: usize },
    AbsurdRevision(Revision),
}

impl History {
    /// # Errors
    /// If the checker must not be given this history.
    pub fn validate(&self) -> Result<(), Invalid> {
        if self.operations.is_empty() {
            return Err(Invalid::NoOperations);
        }

        let mut writers = BTreeMap::<Value, usize>::new();
        for (index, operation) in self.operations.iter().enumerate() {
            if let Some((_, value, _)) = operation.request.puts()
                && let Some(first) = writers.insert(value, index)
            {
                return Err(Invalid::SameValue {
                    first,
                    second: index,
                });
            }
            if matches!(operation.request, Request::DeleteRange { first, last } if first > last) {
                return Err(Invalid::ReversedRange { operation: index });
            }
        }

        let mut revisions = vec![self.revision];
        revisions.extend(self.watches.iter().map(|watch| watch.from));
        self.clone()
            .each_revision(&mut |revision, _| revisions.push(*revision));

        let possible = -REVISION_MAX..REVISION_MAX;
        match revisions.into_iter().find(|it| !possible.contains(it)) {
            Some(revision) => Err(Invalid::AbsurdRevision(revision)),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoOperations => f.write_str("it has no operations"),
            Self::SameValue { first, second } => {
                write!(f, "operations #{first} and #{second} write the same value")
            }
            Self::ReversedRange { operation } => {
                write!(
                    f,
                    "the range of operation #{operation} ends before it begins"
                )
            }
            Self::AbsurdRevision(revision) => write!(f, "no store has the revision {revision}"),
        }
    }
}

impl std::error::Error for Invalid {}
