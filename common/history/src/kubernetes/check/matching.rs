//! Gives changes a request each, by augmenting paths.
//!
//! Taking the first request that fits is not enough: a later change may have no other.

use std::collections::{BTreeMap, BTreeSet};

/// Changes and requests are indexes.
#[derive(Default)]
pub(super) struct Matching {
    candidates: BTreeMap<usize, Vec<usize>>,
    change_of: BTreeMap<usize, usize>,
}

impl Matching {
    /// Returns false if the change can get a request only by leaving an earlier one without.
    pub(super) fn add(&mut self, change: usize, candidates: Vec<usize>) -> bool {
        self.candidates.insert(change, candidates);
        self.assign(change, &mut BTreeSet::new())
    }

    fn assign(&mut self, change: usize, tried: &mut BTreeSet<usize>) -> bool {
        let mut candidates = self.candidates[&change].clone();
        // Free requests come first, which keeps the paths short.
        candidates.sort_by_key(|request| self.change_of.contains_key(request));

        for request in candidates {
            if !tried.insert(request) {
                continue;
            }

            let rival = self.change_of.get(&request).copied();
            if rival.is_none_or(|rival| self.assign(rival, tried)) {
                self.change_of.insert(request, change);
                return true;
            }
        }
        false
    }
}
