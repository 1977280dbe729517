//! The ring of recent revisions: written by apply, read by all watchers.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use kontiki_api::mvccpb::event::EventType;
use kontiki_api::mvccpb::{Event, KeyValue};

use crate::io::offload::discard;
use crate::limits::{INLINE_BATCH_KEYS, WATCH_RING_REVISIONS};
use crate::mvcc::interval::Interval;
use crate::mvcc::record::Kind;

/// Changes of a revision that each watcher scans. It finds its own among more by a binary search.
const SCANNED_CHANGES_MAX: usize = 16;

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

    pub(crate) fn bytes(&self) -> usize {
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
#[derive(Debug)]
pub struct Block {
    pub revision: i64,
    pub changes: Vec<Change>,
    bytes: usize,
    /// The positions of the changes, by their type and then their key. Sorted on first use.
    by_key: OnceLock<Vec<usize>>,
}

impl Block {
    pub fn new(revision: i64, mut changes: Vec<Change>) -> Self {
        // Most revisions have one change, and room for three more would double the ring's memory.
        changes.shrink_to_fit();

        let bytes = 64 + changes.iter().map(Change::bytes).sum::<usize>();
        let block = Self {
            revision,
            changes,
            bytes,
            by_key: OnceLock::new(),
        };
        // A large block is built off the store's thread, but may be first used on it.
        if block.is_large() {
            block.by_key();
        }
        block
    }

    /// Whether visiting all changes would hold up the store's thread.
    fn is_large(&self) -> bool {
        self.changes.len() > INLINE_BATCH_KEYS
    }

    /// Whether a key in `interval` has changed.
    pub(crate) fn touches(&self, interval: &Interval) -> bool {
        let both = &[EventType::Put, EventType::Delete];
        self.positions(interval, both).next().is_some()
    }

    /// The positions of the changes of these types in `interval`, in no particular order.
    pub(crate) fn positions(
        &self,
        interval: &Interval,
        types: &[EventType],
    ) -> impl Iterator<Item = usize> {
        // A block is either scanned or searched, so one of the two parts is empty.
        let (scanned, searched) = match self.changes.len() {
            count @ ..=SCANNED_CHANGES_MAX => (0..count, &[][..]),
            _ => (0..0, types),
        };

        let scanned = scanned.filter(move |position| {
            let (r#type, key) = self.sort_key(*position);
            types.contains(&r#type) && interval.contains(key)
        });
        let searched = searched.iter();
        scanned
            .chain(searched.flat_map(move |r#type| self.search(interval, *r#type).iter().copied()))
    }

    fn search(&self, interval: &Interval, r#type: EventType) -> &[usize] {
        let sorted = self.by_key();
        let first = (r#type, &interval.start()[..]);
        let rest = &sorted[sorted.partition_point(|position| self.sort_key(*position) < first)..];

        let matching = rest.partition_point(|position| {
            let (other, key) = self.sort_key(*position);
            other == r#type && interval.contains(key)
        });
        &rest[..matching]
    }

    fn by_key(&self) -> &[usize] {
        self.by_key.get_or_init(|| {
            let mut positions: Vec<usize> = (0..self.changes.len()).collect();
            positions.sort_unstable_by_key(|position| self.sort_key(*position));
            positions
        })
    }

    fn sort_key(&self, position: usize) -> (EventType, &[u8]) {
        let change = &self.changes[position];
        (change.event.r#type(), change.key())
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
