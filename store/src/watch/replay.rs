//! Reads missed revisions from disk, one slice at a time.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_api::mvccpb::KeyValue;
use parking_lot::Mutex;

use super::hub::Hub;
use super::ring::{Block, Change};
use super::source::Source;
use crate::engine::{Family, Step};
use crate::limits;
use crate::mvcc::index::At;
use crate::mvcc::interval::Interval;
use crate::mvcc::range::{self, Records as _, View};
use crate::mvcc::record::{self, Kind, Stamp};

/// Consecutive revisions read from disk.
pub(crate) struct Chunk {
    from: i64,
    /// The first revision after this chunk.
    next: i64,
    blocks: Vec<Arc<Block>>,
}

/// The part of a chunk that a watcher has not seen.
pub(crate) struct Slice {
    chunk: Arc<Chunk>,
    seen: usize,
}

impl Slice {
    /// Includes all of the watcher's changes, and possibly others.
    pub(crate) fn blocks(&self) -> &[Arc<Block>] {
        &self.chunk.blocks[self.seen..]
    }

    /// The revision at which to continue.
    pub(crate) fn next(&self) -> i64 {
        self.chunk.next
    }

    #[cfg(test)]
    pub(crate) fn was_read_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.chunk, &other.chunk)
    }
}

/// Recently read chunks, kept while any watcher is replaying. After a failure, watchers reconnect
/// together and have missed the same revisions.
#[derive(Default)]
pub(crate) struct ReplayCache(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    /// Least recently used first.
    chunks: VecDeque<Arc<Chunk>>,
    replays: usize,
    /// Incremented when the contents are replaced, so that chunks read before are not cached.
    generation: u64,
}

impl ReplayCache {
    pub(crate) fn begin(&self) {
        self.0.lock().replays += 1;
    }

    pub(crate) fn end(&self) {
        let mut cached = self.0.lock();
        cached.replays -= 1;
        if cached.replays == 0 {
            cached.chunks.clear();
        }
    }

    /// Clears the cache after the contents were replaced.
    pub(crate) fn forget(&self) {
        let mut cached = self.0.lock();
        cached.chunks.clear();
        cached.generation += 1;
    }

    fn find_or(&self, from: i64, read: impl FnOnce() -> Chunk) -> Arc<Chunk> {
        let generation = {
            let mut cached = self.0.lock();
            if let Some(index) = cached
                .chunks
                .iter()
                .position(|chunk| (chunk.from..chunk.next).contains(&from))
            {
                let found = cached.chunks.remove(index).expect("the position is valid");
                cached.chunks.push_back(found.clone());
                return found;
            }
            cached.generation
        };

        // Read without the lock, so two watchers may read the same chunk.
        let chunk = Arc::new(read());
        let mut cached = self.0.lock();
        if cached.generation == generation && cached.replays > 0 {
            cached.chunks.push_back(chunk.clone());
            if cached.chunks.len() > limits::WATCH_PASTS_KEPT {
                cached.chunks.pop_front();
            }
        }
        chunk
    }
}

/// The requested history has been compacted, up to this floor.
pub(crate) struct Compacted(pub(crate) i64);

/// Reads the revisions from `from` to `newest`, ending early, between two revisions, once the slice
/// is large enough. If the range holds few keys, the index tells which records to read. Otherwise
/// all records are read, and the chunk is shared with other watchers.
pub(crate) fn slice(
    hub: &Hub,
    interval: &Interval,
    (from, newest): (i64, i64),
) -> Result<Slice, Compacted> {
    let source = &*hub.source;
    let _reading = source.metrics().reading();
    let chunk = match indexed(source, interval, (from, newest), hub.replay_keys_max) {
        Some(own) => Arc::new(own),
        None => hub
            .replay_cache
            .find_or(from, || scanned(source, (from, newest))),
    };

    // Compaction may have removed records during the read, but none from `from` on if the floor is
    // not above it.
    let floor = source.index().read().floor();
    if from < floor && !planted!(ReplayIgnoresCompaction) {
        return Err(Compacted(floor));
    }

    let seen = chunk.blocks.partition_point(|block| block.revision < from);
    Ok(Slice { chunk, seen })
}

/// Collects changes by revision.
#[derive(Default)]
struct Revisions(Vec<(i64, Vec<Change>)>);

impl Revisions {
    fn push(&mut self, revision: i64, kind: Kind, kv: KeyValue) {
        // A put replaces a value unless it creates the key, and a deletion always does.
        let replaces = kind == Kind::Delete || kv.create_revision < revision;
        let change = Change::new(kind, kv, replaces, None);
        match self.0.last_mut() {
            Some((last, changes)) if *last == revision => changes.push(change),
            _ => self.0.push((revision, vec![change])),
        }
    }

    fn between(self, from: i64, next: i64) -> Chunk {
        let blocks = self
            .0
            .into_iter()
            .map(|(revision, changes)| Arc::new(Block::new(revision, changes)));
        Chunk {
            from,
            next,
            blocks: blocks.collect(),
        }
    }
}

fn is_full(records: usize, bytes: usize) -> bool {
    records >= limits::WATCH_REPLAY_RECORDS || bytes >= limits::WATCH_RESPONSE_BYTES
}

/// Reads only the range's own records. `None` if it holds too many keys, or if a record was
/// compacted meanwhile.
fn indexed(
    source: &dyn Source,
    interval: &Interval,
    (from, newest): (i64, i64),
    keys_max: usize,
) -> Option<Chunk> {
    let mut changes = source.index().read().changes(
        interval,
        (from, newest),
        keys_max,
        limits::WATCH_REPLAY_RECORDS,
    )?;

    let mut bytes = 0;
    let rest = changes.iter().enumerate().position(|(index, past)| {
        // A revision must not be split.
        let ends = is_full(index, bytes) && changes[index - 1].stamp.main != past.stamp.main;
        bytes += past.size() as usize;
        ends
    });
    let next = rest.map_or(newest + 1, |rest| changes[rest].stamp.main);
    changes.truncate(rest.unwrap_or(changes.len()));

    let stamps: Vec<Stamp> = changes.iter().map(|past| past.stamp).collect();
    let engine = source.engine();
    let mut revisions = Revisions::default();
    for (stamp, record) in stamps.iter().zip(engine.load(&stamps)?) {
        let decoded = record::decode(record).map_err(std::io::Error::other);
        let (kind, kv) = decoded.unwrap_or_else(|error| engine.abort_unreadable(&error));
        revisions.push(stamp.main, kind, kv);
    }
    Some(revisions.between(from, next))
}

fn scanned(source: &dyn Source, (from, newest): (i64, i64)) -> Chunk {
    let mut revisions = Revisions::default();
    let mut next = newest + 1;
    let mut records = 0;
    let mut bytes = 0;
    let mut last = 0;

    let mut visit = |key: &[u8], value: &[u8]| {
        let stamp = Stamp::from_bytes(key).map_err(std::io::Error::other)?;
        // A revision must not be split.
        if stamp.main > newest || (is_full(records, bytes) && stamp.main != last) {
            next = next.min(stamp.main);
            return Ok(Step::Stop);
        }

        last = stamp.main;
        records += 1;
        let (kind, kv) =
            record::decode(Bytes::copy_from_slice(value)).map_err(std::io::Error::other)?;
        bytes += value.len();
        revisions.push(stamp.main, kind, kv);
        Ok::<_, std::io::Error>(Step::Next)
    };

    let engine = source.engine();
    let scanned = engine.scan(Family::Records, &Stamp::first(from).to_bytes(), &mut visit);
    scanned.unwrap_or_else(|error| engine.abort_unreadable(&error));
    revisions.between(from, next)
}

/// The value of `key` before its change at `revision`; `None` if there was none or it has been
/// compacted.
pub(crate) fn previous(source: &dyn Source, key: &Bytes, revision: i64) -> Option<KeyValue> {
    let before = revision - i64::from(!planted!(PreviousIsCurrent));
    if before < source.index().read().floor() {
        return None;
    }

    range::get(
        View {
            index: source.index(),
            records: source,
        },
        At::Revision(before),
        key,
    )
    .ok()
    .flatten()
}
