//! Tells a write that has certainly failed from one whose outcome is unknown.
//!
//! etcd answers `Unavailable` for both, and Go clients match its texts. So Kontiki's store keeps
//! code and text, and adds a trailer that other clients ignore.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

const TRAILER: &str = "kontiki-outcome";
const NOT_APPLIED: &str = "not-applied";

/// etcd refuses a call with `hasleader` in these words, before it proposes anything.
const NO_LEADER: &str = "etcdserver: no leader";
/// Raft's own error, which etcd passes on: the member has neither appended nor forwarded the entry.
const DROPPED: &str = "raft proposal dropped";

/// Marks the failure of a write that has not taken effect, and never will.
#[must_use]
pub fn not_applied(mut status: Status) -> Status {
    let mark = MetadataValue::from_static(NOT_APPLIED);
    status.metadata_mut().insert(TRAILER, mark);
    status
}

/// Whether the store, Kontiki's or etcd, says that an unavailable write may be repeated.
pub fn is_not_applied(status: &Status) -> bool {
    let mark = status.metadata().get(TRAILER);
    mark.is_some_and(|mark| mark == NOT_APPLIED)
        || matches!(
            (status.code(), status.message()),
            (Code::Unavailable, NO_LEADER) | (Code::Unknown, DROPPED)
        )
}
