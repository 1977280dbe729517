//! The grants and expiries that a leader has handed to Raft, and that Raft has neither applied nor
//! discarded. A timeout ends neither: the entry may still be in the log, and commit later.
//!
//! An expiry is a claim about one term and one grant, but its entry is a plain revoke of an id,
//! which members of every release apply alike. Raft appends it only in that term, and a successor
//! applies it before it serves leases. Within the term, the leader keeps the claim true:
//!
//! - While an expiry is in flight, the lease is not renewed, and its id is not granted.
//! - While a grant is in flight, its id does not expire.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{LeaseId, Term};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proposal {
    Grant,
    Expiry,
}

#[derive(Debug, Default)]
pub(crate) struct InFlight {
    /// The grants are counted, because clients may choose the same id.
    grants: BTreeMap<(Term, LeaseId), usize>,
    expiries: BTreeSet<(Term, LeaseId)>,
}

impl InFlight {
    pub(crate) fn has(&self, proposal: Proposal, term: Term, lease: LeaseId) -> bool {
        match proposal {
            Proposal::Grant => self.grants.contains_key(&(term, lease)),
            Proposal::Expiry => self.expiries.contains(&(term, lease)),
        }
    }

    pub(crate) fn begin(&mut self, proposal: Proposal, term: Term, lease: LeaseId) {
        assert!(
            !self.has(Proposal::Expiry, term, lease),
            "nothing is proposed for a lease until its expiry is applied or discarded"
        );

        match proposal {
            Proposal::Grant => *self.grants.entry((term, lease)).or_default() += 1,
            Proposal::Expiry => {
                assert!(
                    !self.has(Proposal::Grant, term, lease) || planted!(ExpiryHitsLaterGrant),
                    "an expiry never follows a grant that the lessor has not seen"
                );
                self.expiries.insert((term, lease));
            }
        }
    }

    pub(crate) fn end(&mut self, proposal: Proposal, term: Term, lease: LeaseId) {
        let had_begun = match proposal {
            Proposal::Grant => self.end_grant(term, lease),
            Proposal::Expiry => self.expiries.remove(&(term, lease)),
        };
        assert!(had_begun, "a proposal ends once, after it has begun");
    }

    fn end_grant(&mut self, term: Term, lease: LeaseId) -> bool {
        let Entry::Occupied(mut grants) = self.grants.entry((term, lease)) else {
            return false;
        };

        *grants.get_mut() -= 1;
        if *grants.get() == 0 {
            grants.remove();
        }
        true
    }
}
