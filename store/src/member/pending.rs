//! Bounds the proposals that this member's clients wait for, wherever those are held up.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::error::StoreError;
use crate::limits::{PROPOSAL_BYTES_MAX, PROPOSALS_MAX};

#[derive(Default)]
pub(super) struct Pending {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

/// One proposal, until it is dropped.
pub(super) struct Counted<'a> {
    pending: &'a Pending,
    bytes: usize,
}

impl Pending {
    /// # Errors
    /// `TooManyRequests` if a limit has been reached.
    pub(super) fn add(&self, bytes: usize) -> Result<Counted<'_>, StoreError> {
        let count_before = self.count.fetch_add(1, Ordering::Relaxed);
        let bytes_before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let counted = Counted {
            pending: self,
            bytes,
        };

        if count_before >= PROPOSALS_MAX || bytes_before >= PROPOSAL_BYTES_MAX {
            return Err(StoreError::TooManyRequests);
        }
        Ok(counted)
    }

    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.pending.count.fetch_sub(1, Ordering::Relaxed);
        self.pending.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposals_are_bounded_in_number_and_in_bytes() {
        for (count, bytes) in [(PROPOSALS_MAX, 1), (1, PROPOSAL_BYTES_MAX)] {
            let pending = Pending::default();
            let held: Vec<_> = (0..count).map(|_| pending.add(bytes).unwrap()).collect();
            assert_eq!(pending.add(1).err(), Some(StoreError::TooManyRequests));

            drop(held);
            assert_eq!(pending.count(), 0);
            assert!(pending.add(bytes).is_ok());
        }
    }
}
