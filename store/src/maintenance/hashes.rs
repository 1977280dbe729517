//! Keeps answers to HashKV, so that a compaction at a revision does not change the hash there.
//!
//! etcd hashes during every compaction, which reads all records anyway. Ours reads none, so only
//! hashes that were asked for are kept.

use std::collections::BTreeMap;

use kontiki_api::etcdserverpb::HashKvResponse;

use crate::error::StoreError;
use crate::ids::Revision;
use crate::limits::COMPACTION_HASHES_KEPT;

#[derive(Default)]
pub(crate) struct KeptHashes {
    /// The hashes at revisions that were above the compaction floor.
    recent: BTreeMap<i64, HashKvResponse>,
    /// The hashes at revisions that have been the floor.
    at_floors: BTreeMap<i64, HashKvResponse>,
}

impl KeptHashes {
    /// The answer for `revision`, given the hash of today's records. A kept one has no header.
    pub(crate) fn answer(
        &mut self,
        revision: Revision,
        hashed: Result<HashKvResponse, StoreError>,
    ) -> Result<HashKvResponse, StoreError> {
        if let Ok(fresh) = hashed {
            self.note(HashKvResponse {
                header: None,
                ..fresh
            });
        }

        // Revision 0 is never kept, so it always shows what is stored now.
        match (hashed, self.at_floors.get(&revision.0)) {
            (Ok(_) | Err(StoreError::Compacted), Some(kept)) => Ok(*kept),
            (hashed, _) => hashed,
        }
    }

    fn note(&mut self, fresh: HashKvResponse) {
        let revision = fresh.hash_revision;
        if revision == fresh.compact_revision {
            let first = self.recent.remove(&revision).unwrap_or(fresh);
            self.at_floors.entry(revision).or_insert(first);
        } else {
            self.recent.insert(revision, fresh);
        }

        for hashes in [&mut self.recent, &mut self.at_floors] {
            if hashes.len() > COMPACTION_HASHES_KEPT {
                hashes.pop_first();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_compaction_at_its_revision_preserves_a_hash() {
        let hashed = |hash_revision, compact_revision| {
            Ok(HashKvResponse {
                hash_revision,
                compact_revision,
                ..Default::default()
            })
        };
        let compacted = || Err(StoreError::Compacted);
        let mut kept = KeptHashes::default();

        for (asked, fresh, expected) in [
            (4, hashed(4, -1), hashed(4, -1)),
            (5, hashed(5, -1), hashed(5, -1)),
            (5, hashed(5, 2), hashed(5, 2)),
            (5, hashed(5, 5), hashed(5, 2)),
            (0, hashed(5, 5), hashed(5, 5)),
            (4, compacted(), compacted()),
            (5, compacted(), hashed(5, 2)),
        ] {
            assert_eq!(kept.answer(Revision(asked), fresh), expected);
        }
    }
}
