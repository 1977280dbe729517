//! The in-memory view of the log: which entries exist, where they are stored, and the newest of
//! them in a cache.
//!
//! Entries are readable as soon as they are appended, before they reach the disk, so the cache
//! never evicts an entry without a position. Ids are stored as runs of entries from one leader, so
//! looking one up is a binary search over a few runs.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::limits::LOG_CACHE_ENTRIES;
use crate::wal_format::recovery::Damage;
use crate::wal_format::{Entry, EntryId, Position, Record};

/// Cache overhead per entry.
const ENTRY_OVERHEAD: usize = 64;
const UNWRITTEN: Position = Position {
    segment: 0,
    offset: 0,
    length: 0,
};

/// Consecutive entries of one leader, starting at `first`.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: u64,
    term: u64,
    leader: u64,
}

/// A range of entries: first the ones to read from files, then the cached ones.
#[derive(Debug, Default)]
pub(crate) struct Slice {
    pub stored: Vec<(EntryId, Position)>,
    pub cached: Vec<Entry>,
}

#[derive(Debug)]
pub(crate) struct Tail {
    purged: Option<EntryId>,
    /// The index of `positions[0]`.
    first: u64,
    positions: VecDeque<Position>,
    runs: VecDeque<Run>,
    /// The newest entries, always a suffix of the log.
    cache: VecDeque<Entry>,
    cache_bytes: usize,
    cache_bytes_max: usize,
    vote: Bytes,
    committed: Option<EntryId>,
    /// The last commit record that recovery has read; its entry may not have been read yet.
    unconfirmed: Option<EntryId>,
}

impl Tail {
    pub(crate) fn new(purged: Option<EntryId>, vote: Bytes, cache_bytes_max: usize) -> Self {
        Self {
            purged,
            first: purged.map_or(0, |id| id.index + 1),
            positions: VecDeque::new(),
            runs: VecDeque::new(),
            cache: VecDeque::new(),
            cache_bytes: 0,
            cache_bytes_max,
            vote,
            committed: None,
            unconfirmed: None,
        }
    }

    pub(crate) fn vote(&self) -> Bytes {
        self.vote.clone()
    }

    pub(crate) fn set_vote(&mut self, vote: Bytes) {
        self.vote = vote;
    }

    /// The last entry known to be committed.
    pub(crate) fn committed(&self) -> Option<EntryId> {
        self.committed
    }

    pub(crate) fn set_committed(&mut self, id: EntryId) {
        self.committed = Some(id);
    }

    pub(crate) fn purged(&self) -> Option<EntryId> {
        self.purged
    }

    /// The last entry, or the last purged one if the log is empty.
    pub(crate) fn last(&self) -> Option<EntryId> {
        if self.positions.is_empty() {
            self.purged
        } else {
            self.id_at(self.next() - 1)
        }
    }

    /// The index after the last entry.
    pub(crate) fn next(&self) -> u64 {
        self.first + self.positions.len() as u64
    }

    /// The id of the entry at `index`, if the log holds it.
    pub(crate) fn id_at(&self, index: u64) -> Option<EntryId> {
        if index < self.first || index >= self.next() {
            return None;
        }

        let run = self
            .runs
            .partition_point(|run| run.first <= index)
            .checked_sub(1)?;
        let Run { term, leader, .. } = self.runs[run];
        Some(EntryId {
            term,
            leader,
            index,
        })
    }

    /// Appends an entry.
    ///
    /// # Panics
    /// When the entry is not the next one; Raft never does that.
    pub(crate) fn append(&mut self, entry: Entry) {
        assert!(
            self.extend(entry.id),
            "entry {} appended after {:?}",
            entry.id.index,
            self.last()
        );
        self.cache_bytes += entry.payload.len() + ENTRY_OVERHEAD;
        self.cache.push_back(entry);
    }

    /// Removes the entries from `from` on.
    pub(crate) fn truncate(&mut self, from: u64) {
        let keep = from.saturating_sub(self.first) as usize;
        if keep >= self.positions.len() {
            return;
        }

        self.positions.truncate(keep);
        while self.runs.back().is_some_and(|run| run.first >= from) {
            self.runs.pop_back();
        }

        while self
            .cache
            .back()
            .is_some_and(|entry| entry.id.index >= from)
        {
            let entry = self.cache.pop_back().expect("checked above");
            self.cache_bytes -= entry.payload.len() + ENTRY_OVERHEAD;
        }
    }

    /// Removes the entries up to and including `id`. The log continues after it even if it was
    /// shorter.
    pub(crate) fn purge(&mut self, id: EntryId) {
        if self.purged.is_some_and(|purged| purged.index >= id.index) {
            return;
        }

        self.purged = Some(id);
        // During recovery, an old purge may refer to entries whose segments a later purge has
        // removed.
        let Some(gone) = (id.index + 1).checked_sub(self.first) else {
            return;
        };
        self.positions
            .drain(..(gone as usize).min(self.positions.len()));
        self.first = id.index + 1;

        if self.positions.is_empty() {
            self.runs.clear();
        }
        while self.runs.len() > 1 && self.runs[1].first <= self.first {
            self.runs.pop_front();
        }
        if let Some(run) = self.runs.front_mut() {
            run.first = run.first.max(self.first);
        }

        while self
            .cache
            .front()
            .is_some_and(|entry| entry.id.index < self.first)
        {
            self.drop_oldest();
        }
    }

    /// Records where an entry was written, which allows the cache to evict it.
    pub(crate) fn written(&mut self, id: EntryId, position: Position) {
        // The entry may have been truncated meanwhile, or replaced by another leader's, whose own
        // write follows.
        if self.id_at(id.index) == Some(id) {
            let offset = (id.index - self.first) as usize;
            self.positions[offset] = position;
        }
    }

    /// By how much the cache is over budget, for entries that are not written yet.
    pub(crate) fn excess_bytes(&self) -> usize {
        self.cache_bytes.saturating_sub(self.cache_bytes_max)
    }

    /// Evicts the oldest written entries while the cache is over budget.
    pub(crate) fn evict(&mut self) {
        assert_eq!(
            self.cache.is_empty(),
            self.cache_bytes == 0,
            "only cached entries count towards the cache's size"
        );

        while self.cache_bytes > self.cache_bytes_max || self.cache.len() > LOG_CACHE_ENTRIES {
            let Some(entry) = self.cache.front() else {
                return;
            };
            if self.positions[(entry.id.index - self.first) as usize] == UNWRITTEN {
                return;
            }
            self.drop_oldest();
        }
    }

    /// The existing entries of `start..end`, at least one if there is any; ends early once
    /// `bytes_max` is exceeded.
    pub(crate) fn slice(&self, start: u64, end: u64, bytes_max: usize) -> Slice {
        let start = start.max(self.first);
        let end = end.min(self.next());
        let cached_from = self.next() - self.cache.len() as u64;

        let mut slice = Slice::default();
        let mut bytes = 0;
        for index in start..end {
            if bytes > bytes_max {
                break;
            }
            if index < cached_from {
                let position = self.positions[(index - self.first) as usize];
                bytes += position.length as usize;
                slice.stored.push((
                    self.id_at(index).expect("the entry is in the log"),
                    position,
                ));
            } else {
                let entry = &self.cache[(index - cached_from) as usize];
                bytes += entry.payload.len() + ENTRY_OVERHEAD;
                slice.cached.push(entry.clone());
            }
        }
        slice
    }

    /// The last entry in the segments before `segment`.
    pub(crate) fn last_before_segment(&self, segment: u32) -> Option<u64> {
        let before = self
            .positions
            .partition_point(|position| *position != UNWRITTEN && position.segment < segment);
        before.checked_sub(1).map(|last| self.first + last as u64)
    }

    /// Applies a record read by recovery.
    ///
    /// # Errors
    /// [`Damage::Gap`] when an entry is missing.
    pub(crate) fn replay(&mut self, record: Record, position: Position) -> Result<(), Damage> {
        match record {
            Record::Entry(entry) => {
                if !self.extend(entry.id) {
                    return Err(Damage::Gap {
                        segment: position.segment.into(),
                        byte: position.offset.into(),
                        found: entry.id.index,
                        last: self.next().saturating_sub(1),
                    });
                }
                self.written(entry.id, position);
            }
            Record::Vote(vote) => self.vote = vote,
            Record::Truncate { from } => self.truncate(from),
            Record::Purge(id) => self.purge(id),
            Record::Commit(id) => {
                self.confirm_commit();
                self.unconfirmed = Some(id);
            }
        }
        Ok(())
    }

    /// Accepts the last commit record if the log holds exactly that entry, and therefore all before
    /// it. If a crash lost the entry, one of an older leader may be in its place.
    pub(crate) fn confirm_commit(&mut self) {
        if let Some(id) = self.unconfirmed.take()
            && self.id_at(id.index) == Some(id)
        {
            self.committed = Some(id);
        }
    }

    /// Adds `id` at the end; returns false if it is not the next one.
    fn extend(&mut self, id: EntryId) -> bool {
        // `first` is no bound: recovery begins with the oldest segment left, and a truncation may
        // reach before it.
        if self.positions.is_empty() && self.purged.is_none_or(|purged| id.index > purged.index) {
            self.first = id.index;
        }
        if id.index != self.next() {
            return false;
        }

        if self
            .runs
            .back()
            .is_none_or(|run| (run.term, run.leader) != (id.term, id.leader))
        {
            self.runs.push_back(Run {
                first: id.index,
                term: id.term,
                leader: id.leader,
            });
        }
        self.positions.push_back(UNWRITTEN);
        true
    }

    fn drop_oldest(&mut self) {
        let entry = self
            .cache
            .pop_front()
            .expect("the caller checked that there is one");
        self.cache_bytes -= entry.payload.len() + ENTRY_OVERHEAD;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId {
            term,
            leader: 1,
            index,
        }
    }

    #[test]
    fn recovery_accepts_a_purge_of_already_deleted_segments() {
        let mut recovered = Tail::new(None, Bytes::new(), 200);
        let entry = |index| {
            Record::Entry(Entry {
                id: id(1, index),
                kind: 1,
                payload: Bytes::new(),
            })
        };
        let at = |offset| Position {
            segment: 3,
            offset,
            length: 1,
        };

        // The second purge has already removed the segments with the entries before 50.
        for record in [
            entry(50),
            entry(51),
            Record::Purge(id(1, 20)),
            entry(52),
            Record::Purge(id(1, 50)),
            entry(53),
        ] {
            recovered.replay(record, at(7)).unwrap();
        }
        assert_eq!(
            (recovered.purged(), recovered.last(), recovered.next()),
            (Some(id(1, 50)), Some(id(1, 53)), 54)
        );

        let stored: Vec<u64> = recovered
            .slice(0, 100, usize::MAX)
            .stored
            .iter()
            .map(|(id, _)| id.index)
            .collect();
        assert_eq!(stored, [51, 52, 53]);
    }

    #[test]
    fn recovery_accepts_a_truncation_that_reaches_into_a_deleted_segment() {
        let entry = |term, index| {
            Record::Entry(Entry {
                id: id(term, index),
                kind: 1,
                payload: Bytes::new(),
            })
        };
        for cuts in [&[50][..], &[51, 50]] {
            let mut recovered = Tail::new(Some(id(1, 40)), Bytes::new(), 200);
            recovered.replay(entry(1, 51), place(1)).unwrap();
            cuts.iter().for_each(|from| {
                recovered
                    .replay(Record::Truncate { from: *from }, place(2))
                    .unwrap()
            });
            let refusal = recovered
                .replay(entry(2, 40), place(3))
                .unwrap_err()
                .to_string();
            assert!(refusal.contains("entry 40 follows entry 50"), "{refusal}");
            for record in [entry(2, 50), entry(2, 51), Record::Purge(id(2, 50))] {
                recovered.replay(record, place(4)).unwrap();
            }
            assert_eq!(
                (recovered.purged(), recovered.last()),
                (Some(id(2, 50)), Some(id(2, 51)))
            );
        }
    }

    fn tail(entries: &[EntryId]) -> Tail {
        let mut tail = Tail::new(None, Bytes::new(), 200);
        for id in entries {
            tail.append(Entry {
                id: *id,
                kind: 1,
                payload: Bytes::from(vec![0; 36]),
            });
        }
        tail
    }

    fn place(index: u64) -> Position {
        Position {
            segment: 1,
            offset: index as u32 * 100,
            length: 100,
        }
    }

    #[test]
    fn recovery_accepts_a_commit_only_for_entries_in_the_log() {
        let entry = |term, index| {
            Record::Entry(Entry {
                id: id(term, index),
                kind: 1,
                payload: Bytes::new(),
            })
        };
        let committed = |records: Vec<Record>| {
            let mut recovered = Tail::new(None, Bytes::new(), 200);
            for record in records {
                recovered.replay(record, place(1)).unwrap();
            }
            recovered.confirm_commit();
            recovered.committed()
        };
        let known = || {
            vec![
                entry(1, 0),
                entry(1, 1),
                Record::Commit(id(1, 0)),
                entry(1, 2),
            ]
        };
        assert_eq!(committed(known()), Some(id(1, 0)));

        // The leader of term 2 had replaced entry 2 and committed its own, which never reached the
        // disk.
        let replaced = [known(), vec![Record::Commit(id(2, 2))]].concat();
        assert_eq!(committed(replaced.clone()), Some(id(1, 0)));

        let followed = [replaced, vec![Record::Truncate { from: 2 }, entry(2, 2)]].concat();
        assert_eq!(committed(followed.clone()), Some(id(2, 2)));
        assert_eq!(
            committed([followed, vec![Record::Commit(id(2, 9))]].concat()),
            Some(id(2, 2))
        );
    }

    #[test]
    fn ids_stay_correct_after_truncation_and_purging() {
        let mut tail = tail(&[id(1, 0), id(1, 1), id(2, 2), id(2, 3), id(3, 4)]);
        tail.truncate(3);
        assert_eq!(tail.last(), Some(id(2, 2)));

        tail.append(Entry {
            id: id(4, 3),
            kind: 1,
            payload: Bytes::new(),
        });
        tail.purge(id(1, 0));
        assert_eq!(
            (0..5).map(|index| tail.id_at(index)).collect::<Vec<_>>(),
            [None, Some(id(1, 1)), Some(id(2, 2)), Some(id(4, 3)), None]
        );
    }

    #[test]
    fn purging_past_the_end_moves_the_start_of_the_log() {
        let mut tail = tail(&[id(1, 0), id(1, 1)]);
        tail.purge(id(3, 9));
        assert_eq!((tail.last(), tail.next()), (Some(id(3, 9)), 10));
        tail.append(Entry {
            id: id(3, 10),
            kind: 1,
            payload: Bytes::new(),
        });
        assert_eq!(tail.last(), Some(id(3, 10)));
    }

    #[test]
    fn only_written_entries_are_evicted() {
        let mut tail = tail(&[id(1, 0), id(1, 1), id(1, 2)]);
        tail.evict();
        assert_eq!(
            tail.slice(0, 3, usize::MAX).cached.len(),
            3,
            "nothing is written yet"
        );
        tail.written(id(1, 0), place(0));
        tail.evict();
        let slice = tail.slice(0, 3, usize::MAX);
        assert_eq!(slice.stored, [(id(1, 0), place(0))]);
        assert_eq!(slice.cached.len(), 2);
    }

    #[test]
    fn the_cache_keeps_a_limited_number_of_small_entries() {
        let ids: Vec<_> = (0..=LOG_CACHE_ENTRIES as u64).map(|at| id(1, at)).collect();
        let mut tail = tail(&ids);
        tail.cache_bytes_max = usize::MAX;
        for id in ids {
            tail.written(id, place(id.index));
        }

        tail.evict();
        let slice = tail.slice(0, tail.next(), usize::MAX);
        assert_eq!(slice.stored, [(id(1, 0), place(0))]);
        assert_eq!(slice.cached.len(), LOG_CACHE_ENTRIES);
    }

    #[test]
    fn a_slice_is_cut_by_size_but_never_empty() {
        let tail = tail(&[id(1, 0), id(1, 1), id(1, 2)]);
        assert_eq!(tail.slice(0, 3, 0).cached.len(), 1);
        assert_eq!(tail.slice(0, 3, 101).cached.len(), 2);
    }

    #[test]
    fn the_last_entry_before_a_segment_is_found() {
        let mut tail = tail(&[id(1, 5), id(1, 6), id(1, 7), id(1, 8)]);
        assert_eq!(tail.last_before_segment(9), None, "nothing is written yet");
        for (index, segment) in [(5, 2), (6, 2), (7, 4)] {
            tail.written(
                id(1, index),
                Position {
                    segment,
                    offset: 0,
                    length: 1,
                },
            );
        }
        let found = [2, 3, 4, 5].map(|segment| tail.last_before_segment(segment));
        assert_eq!(found, [None, Some(6), Some(6), Some(7)]);
    }

    #[test]
    fn the_write_of_a_replaced_entry_is_ignored() {
        let mut tail = tail(&[id(1, 0), id(1, 1)]);
        tail.truncate(1);
        tail.append(Entry {
            id: id(2, 1),
            kind: 1,
            payload: Bytes::new(),
        });
        tail.written(id(1, 1), place(1));
        tail.cache_bytes_max = 0;
        tail.written(id(1, 0), place(0));
        tail.evict();
        assert_eq!(tail.slice(0, 2, usize::MAX).cached.len(), 1);
    }
}
