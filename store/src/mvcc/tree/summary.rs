//! What the tree knows about the keys of a subtree, so that a search can skip it.

use crate::mvcc::entry::Version;

/// Describes the live keys of a subtree at every revision from `changed` on. An update of a value
/// changes none of this.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    pub live: usize,
    /// No key has been created or deleted after this revision.
    pub changed: i64,
    /// The least and the greatest create revision of the live keys.
    pub created_min: i64,
    pub created_max: i64,
}

impl Summary {
    pub(super) const EMPTY: Self = Self {
        live: 0,
        changed: 0,
        created_min: i64::MAX,
        created_max: i64::MIN,
    };

    /// The summary of a key with this newest version.
    pub(super) fn of(version: &Version) -> Self {
        let changed = version.stamp.main;
        if !version.live {
            return Self {
                changed,
                ..Self::EMPTY
            };
        }
        Self {
            live: 1,
            changed,
            created_min: version.create_revision,
            created_max: version.create_revision,
        }
    }

    pub(super) fn merged(self, other: Self) -> Self {
        Self {
            live: self.live + other.live,
            changed: self.changed.max(other.changed),
            created_min: self.created_min.min(other.created_min),
            created_max: self.created_max.max(other.created_max),
        }
    }

    /// The summary after a key has changed from `previous` to `version`; `None` if the oldest or
    /// the newest key has gone, and only the others can tell which is next.
    pub(super) fn after(mut self, previous: Option<&Version>, version: &Version) -> Option<Self> {
        let created = |version: &Version| version.live.then_some(version.create_revision);
        let before = previous.and_then(created);
        if before == created(version) {
            return Some(self);
        }

        if let Some(before) = before {
            if before == self.created_min || before == self.created_max {
                return None;
            }
            self.live -= 1;
        }
        Some(self.merged(Self::of(version)))
    }
}
