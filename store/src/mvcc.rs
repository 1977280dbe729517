//! Multi-version concurrency control (MVCC): the index, the record format, range reads,
//! transactions and compaction.
//!
//! Every version of every key is a record in RocksDB, ordered by revision. An in-memory B-tree
//! locates them, so current and historic reads are resolved in memory and the disk only supplies
//! values. Nothing here knows about Raft or clients.

pub mod compare;
pub mod cost;
pub mod count;
pub mod entry;
mod heads;
pub mod index;
pub mod interval;
pub mod range;
pub mod record;
mod selection;
pub(crate) mod steps;
pub mod tree;
