//! Slows a follower's appends down to the pace at which it applies them.
//!
//! Raft loads up to 1,024 committed entries ahead of the state machine, whatever their size. A
//! follower that stores entries faster than it applies them would hold them all in memory. So it
//! delays an acknowledgement now and then, which closes the leader's window.

use parking_lot::Mutex;

use crate::limits::APPLY_LAG_BYTES;

#[derive(Default)]
pub(super) struct ApplyLag(Mutex<Stretch>);

/// The appends since the last delay.
#[derive(Default)]
struct Stretch {
    bytes: usize,
    /// The last entry that was both stored and committed when it began.
    start: Option<u64>,
}

impl ApplyLag {
    /// Notes an append of `bytes`, after which the log has the `committed` entry. Returns the entry
    /// that must be applied before the append is acknowledged.
    pub(super) fn stored(&self, bytes: usize, committed: Option<u64>) -> Option<u64> {
        let mut stretch = self.0.lock();
        stretch.bytes += bytes;
        if stretch.bytes < APPLY_LAG_BYTES {
            return None;
        }

        let next = Stretch {
            bytes: 0,
            start: committed,
        };
        std::mem::replace(&mut *stretch, next).start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_waits_for_what_was_committed_one_stretch_before() {
        let lag = ApplyLag::default();
        let awaited = [1, 2, 3, 4, 5, 6].map(|index| lag.stored(APPLY_LAG_BYTES / 2, Some(index)));

        assert_eq!(awaited, [None, None, None, Some(2), None, Some(4)]);
    }
}
