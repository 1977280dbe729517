//! A history: every request with its outcome, every watch, and what the members held at the end.
//!
//! Times count from the start of the run, on one clock. Nobody else writes to the store during the
//! run.
//!
//! `kontiki bench verify --save` writes these records as JSON. So to rename a field or a variant
//! makes a new version of that format.

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub type Revision = i64;
pub type LeaseId = i64;

/// One of a few keys under a common prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key(pub u16);

/// No two requests write the same value, so a value names its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Value(pub u64);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct History {
    /// The store's revision before the first operation. None of the keys exists at that revision.
    pub revision: Revision,
    pub operations: Vec<Operation>,
    pub watches: Vec<Watch>,
    pub replicas: Vec<Replica>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Operation {
    pub client: usize,
    /// The member that the request was sent to.
    pub member: usize,
    pub invoked: Duration,
    /// When the response arrived, or the client gave up.
    pub completed: Duration,
    pub request: Request,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Get {
        key: Key,
    },
    /// Reads all keys.
    List,
    /// Reads all keys as Kubernetes lists them: `limit` at a time, all at `revision` (0: that of
    /// the first page).
    Page {
        revision: Revision,
        limit: u16,
    },
    Put {
        key: Key,
        value: Value,
        lease: Option<LeaseId>,
    },
    Delete {
        key: Key,
    },
    /// Deletes the keys from `first` to `last`, and asks for what they held.
    DeleteRange {
        first: Key,
        last: Key,
    },
    /// Compare-and-swap, as Kubernetes writes: a put if the key has this mod revision (0: is
    /// absent), else a get.
    Swap {
        key: Key,
        mod_revision: Revision,
        value: Value,
    },
    /// Writes two different keys in one transaction.
    PutPair {
        keys: [Key; 2],
        value: Value,
    },
    /// Reads the key at `revision` and puts it, in one transaction. The store refuses both if that
    /// revision is compacted or lies ahead. What the read finds is not recorded.
    PutAfterRead {
        key: Key,
        revision: Revision,
        value: Value,
    },
    /// No lease id is granted twice.
    Grant {
        lease: LeaseId,
        ttl_s: i64,
    },
    KeepAlive {
        lease: LeaseId,
    },
    Revoke {
        lease: LeaseId,
    },
    Compact {
        revision: Revision,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Done(Response),
    /// The request has certainly had no effect.
    Refused(String),
    /// The request may have taken effect, or still may.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// The response of `Get`, `List` and `Page`, in the order of the keys. `revision` is the
    /// current one, also if another was read.
    Read {
        revision: Revision,
        found: Vec<KeyValue>,
    },
    /// The response of `Put`, `PutPair`, `PutAfterRead`, and a `Swap` that succeeded.
    Written {
        revision: Revision,
    },
    Deleted {
        revision: Revision,
        existed: bool,
    },
    /// Of `DeleteRange`, with the keys as they were.
    Removed {
        revision: Revision,
        found: Vec<KeyValue>,
    },
    /// The response of a `Swap` that failed.
    Conflict {
        revision: Revision,
        found: Option<KeyValue>,
    },
    /// The response of `Grant` and `KeepAlive`.
    Leased {
        ttl_s: i64,
    },
    Revoked {
        revision: Revision,
    },
    /// Of a `Put`, `KeepAlive` or `Revoke` whose lease does not exist.
    NoSuchLease,
    Compacted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyValue {
    pub key: Key,
    pub value: Value,
    pub create_revision: Revision,
    pub mod_revision: Revision,
    pub version: i64,
    pub lease: Option<LeaseId>,
}

/// One watch of all keys, on one stream. A client resumes with a new one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Watch {
    pub client: usize,
    pub member: usize,
    /// The first revision that it asked for.
    pub from: Revision,
    /// The deliveries, each with the time of arrival.
    pub deliveries: Vec<(Duration, Delivery)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Delivery {
    Events(Vec<Event>),
    /// What the events just delivered have replaced, if the watch asked for that.
    Previous(Vec<Previous>),
    /// All events up to this revision have been delivered.
    Progress(Revision),
    /// The watch has ended, because the revisions before this one are compacted.
    Compacted(Revision),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    Put(KeyValue),
    Delete { key: Key, revision: Revision },
}

/// The `prev_kv` of an event that changed an existing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Previous {
    pub key: Key,
    /// The revision of the event.
    pub revision: Revision,
    /// Only a compaction excuses `None`.
    pub found: Option<KeyValue>,
}

/// A serializable read of all keys from one member: possibly stale, but a state that the store has
/// had.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replica {
    pub member: usize,
    pub revision: Revision,
    pub found: Vec<KeyValue>,
}

impl Request {
    /// The keys that it puts if it succeeds, with the value and the lease.
    pub(crate) fn puts(&self) -> Option<(&[Key], Value, Option<LeaseId>)> {
        match self {
            Self::Put { key, value, lease } => Some((std::slice::from_ref(key), *value, *lease)),
            Self::Swap { key, value, .. } | Self::PutAfterRead { key, value, .. } => {
                Some((std::slice::from_ref(key), *value, None))
            }
            Self::PutPair { keys, value } => Some((keys, *value, None)),
            Self::Get { .. }
            | Self::List
            | Self::Page { .. }
            | Self::Delete { .. }
            | Self::DeleteRange { .. }
            | Self::Grant { .. }
            | Self::KeepAlive { .. }
            | Self::Revoke { .. }
            | Self::Compact { .. } => None,
        }
    }
}

impl Outcome {
    /// The store's revision right after the request, if the response has one.
    pub fn revision(&self) -> Option<Revision> {
        let Self::Done(response) = self else {
            return None;
        };
        match response {
            Response::Read { revision, .. }
            | Response::Written { revision }
            | Response::Deleted { revision, .. }
            | Response::Removed { revision, .. }
            | Response::Conflict { revision, .. }
            | Response::Revoked { revision } => Some(*revision),
            Response::Leased { .. } | Response::NoSuchLease | Response::Compacted => None,
        }
    }

    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown(_))
    }
}

impl Watch {
    /// Where the next watch should start: after all that this one has delivered, or at the compact
    /// revision.
    pub fn resume_from(&self) -> Revision {
        let next = self
            .deliveries
            .iter()
            .filter_map(|(_, delivery)| match delivery {
                Delivery::Events(events) => events
                    .last()
                    .map(|event| event.revision().saturating_add(1)),
                Delivery::Previous(_) => None,
                Delivery::Progress(revision) => Some(revision.saturating_add(1)),
                Delivery::Compacted(revision) => Some(*revision),
            });
        next.fold(self.from, Revision::max)
    }
}

impl Event {
    pub fn key(&self) -> Key {
        match self {
            Self::Put(kv) => kv.key,
            Self::Delete { key, .. } => *key,
        }
    }

    pub fn revision(&self) -> Revision {
        match self {
            Self::Put(kv) => kv.mod_revision,
            Self::Delete { revision, .. } => *revision,
        }
    }
}
