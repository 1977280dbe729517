//! What members tell each other in a probe, and in its answer.
//!
//! ```text
//! "links" | unreached | details | commits nothing
//! ```
//!
//! Release 0.3.0 probes with the mark alone, answers without the details, and ignores ours. Release
//! 0.2.0 does not probe, and answers with its version.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::consensus::types::{LeaderId, LogId};
use crate::ids::MemberId;

const MARK: &[u8] = b"links";

/// A report as it was received. Older releases leave parts out.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Report {
    /// The members to which the sender's calls do not get through.
    pub(super) unreached: Option<BTreeSet<MemberId>>,
    pub(super) details: Option<Details>,
    /// The sender leads, and is at a [standstill](super::standstill).
    pub(super) commits_nothing: bool,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Details {
    pub(super) incarnation: Incarnation,
    pub(super) is_disk_stalled: bool,
    pub(super) position: Position,
    pub(super) promise: Promise,

    /// The most that the receiver has promised to the sender, in any incarnation.
    pub(super) your_promise: Promise,
    /// Who answers the sender at the receiver's peer URLs.
    pub(super) your_holder: Option<Holder>,
}

/// A random number for one start of a member. It tells a member from a copy of its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Incarnation(pub(super) u64);

/// The process at a member's peer URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holder {
    pub(super) incarnation: Incarnation,
    /// Grows with each probe that it answers.
    pub(super) answers: u64,
}

/// A member's vote and log, durable or not.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) vote: Option<LeaderId>,
    pub(super) last: Option<LogId>,
    pub(super) voters: BTreeSet<MemberId>,
}

/// What no crash and no later leader takes from a member's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Promise {
    pub(super) term: u64,
    /// An entry that is both synced and committed.
    pub(super) index: u64,
}

impl Promise {
    /// The least that covers both.
    pub(super) fn join(self, other: Self) -> Self {
        Self {
            term: self.term.max(other.term),
            index: self.index.max(other.index),
        }
    }

    pub(super) fn covers(self, other: Self) -> bool {
        self.join(other) == self
    }
}

pub(super) fn is_probe(body: &[u8]) -> bool {
    body.starts_with(MARK)
}

pub(super) fn encode(
    unreached: &BTreeSet<MemberId>,
    details: &Details,
    commits_nothing: bool,
) -> Bytes {
    [MARK, &codec::encode(&(unreached, details, commits_nothing))]
        .concat()
        .into()
}

pub(super) fn decode(bytes: &[u8]) -> Report {
    let Some(body) = bytes.strip_prefix(MARK) else {
        return Report::default();
    };

    match codec::decode(body) {
        Ok((unreached, details)) => Report {
            unreached: Some(unreached),
            details: Some(details),
            commits_nothing: matches!(
                codec::decode::<(BTreeSet<MemberId>, Details, bool)>(body),
                Ok((.., true))
            ),
        },
        Err(_) => Report {
            unreached: codec::decode(body).ok(),
            ..Report::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_release_reads_what_the_others_report() {
        let unreached = BTreeSet::from([MemberId(7)]);
        let current = encode(&unreached, &Details::default(), true);
        let previous = b"links\x01\x07";
        assert!(current.starts_with(previous));

        assert_eq!(decode(&current).details, Some(Details::default()));
        assert!(decode(&current).commits_nothing);

        let without_the_end = decode(&current[..current.len() - 1]);
        assert!(without_the_end.details.is_some() && !without_the_end.commits_nothing);
        assert_eq!(decode(previous).unreached, Some(unreached));
        assert_eq!(decode(previous).details, None);
        assert_eq!(decode(MARK), Report::default());
        assert_eq!(
            decode(crate::version::ETCD_VERSION.as_bytes()),
            Report::default()
        );
    }
}
