//! The state's database: ordered column families without a log of their own.
//!
//! Writes are atomic and visible at once, and durable after a flush. A crash leaves a prefix of
//! them, and the Raft log has the rest. [`rocks`] is the real database; the simulator has one in
//! memory, and `tests` holds both to this contract.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::io::disk::disk;
use crate::mvcc::range::Records;
use crate::mvcc::record::Stamp;

mod batch;
mod generations;
#[cfg(test)]
mod memory;
mod rocks;
mod runs;
#[cfg(test)]
mod tests;

pub use self::batch::Batch;
pub use self::generations::{
    adopt, current_generation, damage, generation_path, mark_damaged, remove_other_generations,
    switch_generation,
};
use self::rocks::Rocks;

/// The column families.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// The watermark, the progress of compaction, and what the cluster has agreed on.
    Meta,
    /// Every version of every key, by [`Stamp`].
    Records,
    Leases,
    Members,
    /// Users, roles, and whether auth is enabled.
    Auth,
}

const FAMILIES: [Family; 5] = [
    Family::Meta,
    Family::Records,
    Family::Leases,
    Family::Members,
    Family::Auth,
];

/// Memory budgets.
#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    pub block_cache_bytes: usize,
    pub write_buffer_bytes: usize,
}

/// What an [`Engine`] needs of a database. The methods of the same names state the contracts.
trait Database: Send + Sync {
    fn write(&self, batch: &Batch) -> io::Result<()>;
    fn may_stall(&self) -> bool;
    fn flush(&self) -> io::Result<()>;
    fn checkpoint(&self, dir: &Path) -> io::Result<()>;
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Bytes>>;
    /// Reads the records of `stamps`, in their order. Returns `None` if any record is missing.
    fn get_records(&self, stamps: &[Stamp]) -> io::Result<Option<Vec<Bytes>>>;
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> io::Result<()>;
    fn compact(&self, stop: &dyn Fn() -> bool);
    fn unflushed_bytes(&self) -> u64;
    fn checkpoint_bytes(&self) -> u64;
}

/// An open database. Any thread may read it.
pub struct Engine {
    db: Box<dyn Database>,
    /// Declared after `db`, so that the files are closed before they are removed.
    files: Files,
}

/// A database's directory, removed when the database is closed if `remove_on_drop`.
struct Files {
    path: PathBuf,
    remove_on_drop: AtomicBool,
}

impl Drop for Files {
    fn drop(&mut self) {
        if *self.remove_on_drop.get_mut() {
            // Leftovers are removed when the state is next opened.
            let _ = disk().remove_tree(&self.path);
        }
    }
}

impl Engine {
    /// Opens the database in `path`, or creates an empty one.
    ///
    /// # Errors
    /// When the database cannot be opened.
    pub fn open(path: &Path, options: EngineOptions) -> io::Result<Self> {
        #[cfg(test)]
        if crate::simulation::is_running() {
            return Ok(Self::new(memory::Memory::open(path, options)?, path));
        }
        Ok(Self::new(Rocks::open(path, options)?, path))
    }

    /// Opens a database without modifying its files.
    ///
    /// # Errors
    /// When the database cannot be opened.
    pub fn open_read_only(path: &Path) -> io::Result<Self> {
        #[cfg(test)]
        if crate::simulation::is_running() {
            return Ok(Self::new(memory::Memory::open_read_only(path)?, path));
        }
        Ok(Self::new(Rocks::open_read_only(path)?, path))
    }

    fn new(db: impl Database + 'static, path: &Path) -> Self {
        Self {
            db: Box::new(db),
            files: Files {
                path: path.to_owned(),
                remove_on_drop: AtomicBool::new(false),
            },
        }
    }

    /// Passes on the error of a write or flush, but exits the process if the disk is full, since
    /// RocksDB accepts no writes after that.
    pub fn exit_if_full(&self, error: io::Error) -> io::Error {
        crate::io::disk_full::exit_if_full(&error, &self.files.path, "the state database");
        error
    }

    /// Removes the files when the last handle is dropped.
    pub fn remove_on_drop(&self) {
        self.files.remove_on_drop.store(true, Ordering::Relaxed);
    }

    /// Applies a batch to the memtables. It is durable after the next [`Engine::flush`].
    ///
    /// # Errors
    /// When an earlier background flush or compaction has failed.
    pub fn write(&self, batch: Batch) -> io::Result<()> {
        self.db.write(&batch)
    }

    /// Works like [`Engine::write`], but ends the process on an error: the database accepts no more
    /// writes after one, and the next start replays what it has lost from the log.
    pub(crate) fn write_or_exit(&self, batch: Batch) {
        if let Err(error) = self.write(batch).map_err(|error| self.exit_if_full(error)) {
            self.abort("written", &error);
        }
    }

    /// Whether the next write may wait for the disk, because flushes or compactions lag behind.
    pub(crate) fn may_stall(&self) -> bool {
        self.db.may_stall()
    }

    /// Makes everything written so far durable, atomically for all families.
    ///
    /// # Errors
    /// When an I/O error occurs.
    pub fn flush(&self) -> io::Result<()> {
        self.db.flush()
    }

    /// Flushes and hard-links a consistent copy into `dir`.
    ///
    /// # Errors
    /// When an I/O error occurs or `dir` exists.
    pub fn checkpoint(&self, dir: &Path) -> io::Result<()> {
        self.db.checkpoint(dir)
    }

    /// Reads the latest value of `key`, whether or not it is flushed.
    ///
    /// # Errors
    /// When an I/O error occurs.
    pub fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.db.get(family, key)
    }

    /// Visits the pairs of a family in key order, starting at `from`, until `visit` returns
    /// [`Step::Stop`].
    ///
    /// # Errors
    /// When an I/O error occurs, or when `visit` fails.
    pub fn scan<E: From<io::Error>>(
        &self,
        family: Family,
        from: &[u8],
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        let mut visited = Ok(Step::Next);
        self.db.scan(family, from, &mut |key, value| {
            visited = visit(key, value);
            *visited.as_ref().unwrap_or(&Step::Stop)
        })?;
        visited.map(drop)
    }

    /// Compacts the records, reclaiming the space of deleted ones, until `stop` returns true. Slow,
    /// but blocks nothing else.
    pub fn compact(&self, stop: &dyn Fn() -> bool) {
        self.db.compact(stop);
    }

    /// Aborts the process after a read error, so that corrupt data is neither served nor hashed. If
    /// the data is damaged, the next start finds the marker file and rebuilds this member from the
    /// others.
    pub fn abort_unreadable(&self, error: &io::Error) -> ! {
        self.abort("read", error)
    }

    /// Ends the process, after marking a damaged database for a rebuild. A write can report damage
    /// too, if a background compaction has come across it.
    fn abort(&self, access: &str, error: &io::Error) -> ! {
        let is_damaged = error.kind() == io::ErrorKind::InvalidData;
        let marked = match self.files.path.parent() {
            Some(dir) if is_damaged => Some(mark_damaged(dir, &error.to_string())),
            _ => None,
        };

        let remedy = match marked {
            Some(Ok(())) => "the next start rebuilds it from the other members".to_owned(),
            Some(Err(why)) => format!("and cannot be marked as damaged for the next start: {why}"),
            None => "aborting the process".to_owned(),
        };
        crate::io::abort(&format!(
            "the state database cannot be {access}: {error}; {remedy}"
        ))
    }

    /// Memory used by unflushed writes.
    pub fn unflushed_bytes(&self) -> u64 {
        self.db.unflushed_bytes()
    }

    /// About the size of a checkpoint's files, if one were made now. Unlike the size of the
    /// records, it is after compression, and includes garbage.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        self.db.checkpoint_bytes()
    }
}

/// Called by a scan with each key and value.
pub type Visit<'a, E> = dyn FnMut(&[u8], &[u8]) -> Result<Step, E> + 'a;

/// Whether to continue a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Next,
    Stop,
}

impl Records for Engine {
    fn load(&self, stamps: &[Stamp]) -> Option<Vec<Bytes>> {
        runs::load(&*self.db, stamps).unwrap_or_else(|error| self.abort_unreadable(&error))
    }
}
