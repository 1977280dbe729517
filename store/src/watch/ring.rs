//! The ring of recent revisions: written by apply, read by all watchers.

use std::collections::VecDeque;
use std::sync::Arc;

use kontiki_api::mvccpb::event::EventType;
use kontiki_api::mvccpb::{Event, KeyValue};

use crate::io::offload::discard;
use crate::limits::{INLINE_BATCH_KEYS, WATCH_RING_REVISIONS};
use crate::mvcc::interval::Interval;
use crate::mvcc::record::Kind;

#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The event has its `prev_kv` if that was read when the change was applied.
    pub event: Event,
    /// Whether there is a previous version whose value must be read from disk.
    pub previous_on_disk: bool,
}

impl Change {
    pub fn new(kind: Kind, kv: KeyValue, replaces: bool, previous: Option<KeyValue>) -> Self {
        let kind = match kind {
            Kind::Put => EventType::Put,
            Kind::Delete => EventType::Delete,
        };
        let previous_on_disk = replaces && previous.is_none();
        Self {
            event: Event {
                r#type: kind.into(),
                kv: Some(kv),
                prev_kv: previous,
            },
            previous_on_disk,
        }
    }

    pub fn key(&self) -> &[u8] {
        &self.kv().key
    }

    pub fn kv(&self) -> &KeyValue {
        self.event.kv.as_ref().expect("every event has its key")
    }

    fn bytes(&self) -> usize {
        event_bytes(&self.event)
    }
}

/// The approximate size of an event, in memory and on the wire.
pub fn event_bytes(event: &Event) -> usize {
    let kvs = [&event.kv, &event.prev_kv];
    64 + kvs
        .into_iter()
        .flatten()
        .map(|kv| 64 + kv.key.len() + kv.value.len())
        .sum::<usize>()
}

/// The changes of one revision, in order.
#[derive(Debug, PartialEq)]
pub struct Block {
    pub revision: i64,
    pub changes: Vec<Change>,
    bytes: usize,
    /// In a large block, the positions of the changes in the order of their keys.
    by_key: Vec<usize>,
}

impl Block {
    pub fn new(revision: i64, mut changes: Vec<Change>) -> Self {
        // Most revisions have one change, and room for three more would double the ring's memory.
        changes.shrink_to_fit();

        let bytes = 64 + changes.iter().map(Change::bytes).sum::<usize>();
        let mut by_key = Vec::new();
        if changes.len() > INLINE_BATCH_KEYS {
            by_key.extend(0..changes.len());
            by_key.sort_unstable_by_key(|position| changes[*position].key());
        }

        Self {
            revision,
            changes,
            bytes,
            by_key,
        }
    }

    /// Whether visiting all changes would hold up the store's thread.
    pub(crate) fn is_large(&self) -> bool {
        !self.by_key.is_empty()
    }

    /// Whether a key in `interval` has changed.
    pub(crate) fn touches(&self, interval: &Interval) -> bool {
        if !self.is_large() {
            return self
                .changes
                .iter()
                .any(|change| interval.contains(change.key()));
        }

        let key = |position: &usize| self.changes[*position].key();
        let first = self
            .by_key
            .partition_point(|position| key(position) < &interval.start()[..]);
        self.by_key
            .get(first)
            .is_some_and(|position| interval.contains(key(position)))
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        if self.is_large() {
            discard(std::mem::take(&mut self.changes));
        }
    }
}

/// Consecutive revisions without gaps, limited in bytes and number. The newest one is always kept.
#[derive(Debug)]
pub struct Ring {
    blocks: VecDeque<Arc<Block>>,
    /// The next revision to be published.
    next: i64,
    bytes: usize,
    bytes_max: usize,
}

impl Ring {
    pub fn new(revision: i64, bytes_max: usize) -> Self {
        Self {
            blocks: VecDeque::new(),
            next: revision + 1,
            bytes: 0,
            bytes_max,
        }
    }

    /// Returns the newest revision, even if the ring is empty.
    pub fn revision(&self) -> i64 {
        self.next - 1
    }

    /// Returns the oldest revision in the ring, or the next revision if the ring is empty.
    pub fn first(&self) -> i64 {
        self.blocks
            .front()
            .map_or(self.next, |block| block.revision)
    }

    pub fn get(&self, revision: i64) -> Option<&Arc<Block>> {
        self.blocks
            .get(usize::try_from(revision - self.first()).ok()?)
    }

    pub fn push(&mut self, block: Block) {
        assert_eq!(
            block.revision, self.next,
            "every revision is published once, in order"
        );

        self.next += 1;
        self.bytes += block.bytes;
        self.blocks.push_back(Arc::new(block));

        while self.is_over_budget() && self.blocks.len() > 1 {
            let oldest = self.blocks.pop_front().expect("more than one block");
            self.bytes -= oldest.bytes;
        }
    }

    fn is_over_budget(&self) -> bool {
        self.bytes > self.bytes_max || self.blocks.len() > WATCH_RING_REVISIONS
    }

    /// Clears the ring and continues after `revision`.
    pub fn reset(&mut self, revision: i64) {
        *self = Self::new(revision, self.bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_keeps_a_limited_number_of_small_revisions() {
        let mut ring = Ring::new(0, usize::MAX);
        for revision in 1..=WATCH_RING_REVISIONS as i64 + 1 {
            ring.push(Block::new(revision, Vec::new()));
        }
        assert_eq!(ring.first(), 2);
    }
}
