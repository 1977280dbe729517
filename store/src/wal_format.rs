//! The write-ahead log's on-disk format and the rules for recovering it, without any I/O.
//!
//! A log is a sequence of segments. A segment is a header followed by frames, and a frame is one
//! group commit: written and synced as a whole, it holds records (entries, votes, truncations,
//! purges, commit marks). [`crate::wal`] reads and writes the files; `consensus::log_store` maps
//! the records to Raft's types. Here an entry is an id, a kind and opaque bytes.

use bytes::Bytes;

pub mod frame;
pub mod recovery;
pub mod segment;

/// Identifies an entry: the term, the leader that proposed it, and its position in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

/// A log entry. `kind` tells the reader how to decode `payload`; the log ignores both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub id: EntryId,
    pub kind: u8,
    pub payload: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    Entry(Entry),
    /// An opaque vote; the last one wins.
    Vote(Bytes),
    /// Entries from `from` on are removed.
    Truncate {
        from: u64,
    },
    /// Entries up to and including this one are removed, and the log continues after it.
    Purge(EntryId),
    /// Entries up to and including this one are committed, so a restart applies them before it
    /// serves requests. Written with the next frame; the entry itself may follow later, or never.
    Commit(EntryId),
}

/// The location of a record. Kept for every entry in the log, so it is small: 100,000 entries take
/// about a megabyte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub segment: u32,
    pub offset: u32,
    pub length: u32,
}

/// A byte position in the whole log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Offset {
    pub segment: u64,
    pub byte: u64,
}
