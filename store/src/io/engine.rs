//! RocksDB, configured for a state machine that is recovered from the Raft log.
//!
//! Its own WAL is disabled: writes go to memtables, and all column families are flushed atomically, so a crash leaves a
//! prefix of the writes. Records are keyed by revision, and each key is written once and deleted once, so compaction
//! mostly moves files.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use kontiki_data_dir::durable;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB, DBCompressionType,
    FlushOptions, IteratorMode, LogLevel, Options, ReadOptions, WriteBatch, WriteOptions,
};

use crate::limits::STALL_CHECK_BYTES;
use crate::mvcc::range::Records;
use crate::mvcc::record::Stamp;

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

const FAMILIES: [Family; 5] = [Family::Meta, Family::Records, Family::Leases, Family::Members, Family::Auth];

impl Family {
    fn name(self) -> &'static str {
        match self {
            Self::Meta => "default",
            Self::Records => "rev",
            Self::Leases => "lease",
            Self::Members => "member",
            Self::Auth => "auth",
        }
    }
}

/// Memory budgets.
#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    pub block_cache_bytes: usize,
    pub write_buffer_bytes: usize,
}

pub struct Engine {
    db: DB,
    /// Declared after `db`, so that the files are closed before they are removed.
    files: Files,
    /// Bytes written since [`Engine::may_stall`] last asked RocksDB and was told no.
    unchecked_bytes: AtomicUsize,
}

/// Memtables per family. Writes stop while all of them are full.
const MEMTABLES: u8 = 3;

/// Slices of a full manual compaction.
const COMPACT_SLICES: i64 = 32;

/// A marker file next to the generations. It holds the reason why the database must not be used again.
const DAMAGED: &str = "damaged";

/// A database's directory, removed when the database is closed if `remove_on_drop`.
struct Files {
    path: PathBuf,
    remove_on_drop: AtomicBool,
}

impl Drop for Files {
    fn drop(&mut self) {
        if *self.remove_on_drop.get_mut() {
            // Leftovers are removed when the state is next opened.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

impl Engine {
    /// # Errors
    /// When the database cannot be opened.
    pub fn open(path: &Path, options: EngineOptions) -> io::Result<Self> {
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let families = FAMILIES.map(|family| {
            // Everything but the records is small and rarely written.
            let buffer = if family == Family::Records { options.write_buffer_bytes } else { 1 << 20 };
            ColumnFamilyDescriptor::new(family.name(), family_options(&cache, buffer))
        });
        let db = DB::open_cf_descriptors(&database_options(options), path, families).map_err(failure)?;
        Ok(Self::new(db, path))
    }

    /// Opens a database without modifying its files.
    ///
    /// # Errors
    /// When the database cannot be opened.
    pub fn open_read_only(path: &Path) -> io::Result<Self> {
        let names = FAMILIES.map(Family::name);
        let db = DB::open_cf_for_read_only(&Options::default(), path, names, false).map_err(failure)?;
        Ok(Self::new(db, path))
    }

    fn new(db: DB, path: &Path) -> Self {
        let files = Files { path: path.to_owned(), remove_on_drop: AtomicBool::new(false) };
        Self { db, files, unchecked_bytes: AtomicUsize::new(0) }
    }

    /// Passes on the error of a write or flush, but exits the process if the disk is full, since RocksDB accepts no
    /// writes after that.
    pub fn exit_if_full(&self, error: io::Error) -> io::Error {
        super::disk_full::exit_if_full(&error, &self.files.path, "the state database");
        error
    }

    /// Removes the files when the last handle is dropped.
    pub fn remove_on_drop(&self) {
        self.files.remove_on_drop.store(true, Ordering::Relaxed);
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("all families are created on open")
    }

    pub fn put(&self, batch: &mut WriteBatch, family: Family, key: &[u8], value: &[u8]) {
        batch.put_cf(self.family(family), key, value);
    }

    pub fn delete(&self, batch: &mut WriteBatch, family: Family, key: &[u8]) {
        batch.delete_cf(self.family(family), key);
    }

    /// Applies a batch to the memtables. It is durable after the next [`Engine::flush`].
    ///
    /// # Errors
    /// When an earlier background flush or compaction has failed.
    pub fn write(&self, batch: WriteBatch) -> io::Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.unchecked_bytes.fetch_add(batch.size_in_bytes(), Ordering::Relaxed);
        self.db.write_opt(batch, &options).map_err(failure)
    }

    /// Whether the next write may wait for the disk, because flushes or compactions lag behind.
    pub(crate) fn may_stall(&self) -> bool {
        if self.unchecked_bytes.load(Ordering::Relaxed) < STALL_CHECK_BYTES {
            return false;
        }
        let property = |name: &str| self.db.property_int_value_cf(self.family(Family::Records), name).ok().flatten();
        let is_last_memtable = property("rocksdb.num-immutable-mem-table") >= Some(u64::from(MEMTABLES - 1));
        let may_stall = is_last_memtable || property("rocksdb.actual-delayed-write-rate") > Some(0);
        if !may_stall {
            self.unchecked_bytes.store(0, Ordering::Relaxed);
        }
        may_stall
    }

    /// Makes everything written so far durable, atomically for all families.
    ///
    /// # Errors
    /// When an I/O error occurs.
    pub fn flush(&self) -> io::Result<()> {
        let families = FAMILIES.map(|family| self.family(family));
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db.flush_cfs_opt(&families, &options).map_err(failure)
    }

    /// Flushes and hard-links a consistent copy into `dir`.
    ///
    /// # Errors
    /// When an I/O error occurs or `dir` exists.
    pub fn checkpoint(&self, dir: &Path) -> io::Result<()> {
        // Checkpoints flush first by default; there is no WAL to copy instead.
        Checkpoint::new(&self.db).and_then(|checkpoint| checkpoint.create_checkpoint(dir)).map_err(failure)
    }

    /// # Errors
    /// When an I/O error occurs.
    pub fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Bytes>> {
        let value = self.db.get_cf(self.family(family), key).map_err(failure)?;
        Ok(value.map(Bytes::from))
    }

    /// Visits the pairs of a family in key order, starting at `from`, until `visit` returns [`Step::Stop`].
    ///
    /// # Errors
    /// When an I/O error occurs, or when `visit` fails.
    pub fn scan<E: From<io::Error>>(&self, family: Family, from: &[u8], visit: &mut Visit<'_, E>) -> Result<(), E> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut pairs = self.db.raw_iterator_cf_opt(self.family(family), options);
        pairs.seek(from);
        while let Some((key, value)) = pairs.item() {
            if visit(key, value)? == Step::Stop {
                return Ok(());
            }
            pairs.next();
        }
        Ok(pairs.status().map_err(failure)?)
    }

    /// Compacts the records, reclaiming the space of deleted ones, until `stop` returns true. Slow, but blocks nothing
    /// else.
    pub fn compact(&self, stop: &dyn Fn() -> bool) {
        let family = self.family(Family::Records);
        let edge = |mode| self.db.iterator_cf(family, mode).next().and_then(Result::ok);
        let revision = |pair: (Box<[u8]>, Box<[u8]>)| Stamp::from_bytes(&pair.0).ok().map(|stamp| stamp.main);
        let (Some(first), Some(last)) =
            (edge(IteratorMode::Start).and_then(revision), edge(IteratorMode::End).and_then(revision))
        else {
            return;
        };
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // In slices, so that it can stop early.
        let slice = (last - first) / COMPACT_SLICES + 1;
        let mut from = first;
        while from <= last && !stop() {
            let (start, end) = (Stamp::first(from).to_bytes(), Stamp::first(from + slice).to_bytes());
            self.db.compact_range_cf_opt(family, Some(start), Some(end), &options);
            from += slice;
        }
    }

    /// Aborts the process after a read error, so that corrupt data is neither served nor hashed. If the data is
    /// damaged, the next start finds the marker file and rebuilds this member from the others.
    pub fn abort_unreadable(&self, error: &io::Error) -> ! {
        let remedy = match (error.kind(), self.files.path.parent()) {
            (io::ErrorKind::InvalidData, Some(dir)) => match mark_damaged(dir, &error.to_string()) {
                Ok(()) => "the next start rebuilds it from the other members".to_owned(),
                Err(error) => format!("and cannot be marked as damaged for the next start: {error}"),
            },
            _ => "aborting the process".to_owned(),
        };
        super::abort(&format!("the state database cannot be read: {error}; {remedy}"))
    }

    /// Memory used by unflushed writes.
    #[must_use]
    pub fn unflushed_bytes(&self) -> u64 {
        let size = |family| self.db.property_int_value_cf(self.family(family), "rocksdb.cur-size-all-mem-tables");
        FAMILIES.iter().map(|family| size(*family).ok().flatten().unwrap_or(0)).sum()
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
        let family = self.family(Family::Records);
        if let [stamp] = stamps {
            let record = self.db.get_cf(family, stamp.to_bytes());
            let record = record.unwrap_or_else(|error| self.abort_unreadable(&failure(error)))?;
            return Some(vec![Bytes::from(record)]);
        }
        let keys: Vec<_> = stamps.iter().map(|stamp| stamp.to_bytes()).collect();
        self.db
            .batched_multi_get_cf(family, &keys, false)
            .into_iter()
            .map(|record| {
                let record = record.unwrap_or_else(|error| self.abort_unreadable(&failure(error)));
                record.map(|record| Bytes::copy_from_slice(&record))
            })
            .collect()
    }
}

fn database_options(options: EngineOptions) -> Options {
    let mut database = Options::default();
    database.create_if_missing(true);
    database.create_missing_column_families(true);
    database.set_atomic_flush(true);
    database.set_db_write_buffer_size(2 * options.write_buffer_bytes);
    database.set_max_background_jobs(2);
    database.set_max_open_files(256);
    database.set_bytes_per_sync(1 << 20);
    // There is only one writer, so concurrent memtable writes are pure overhead.
    database.set_allow_concurrent_memtable_write(false);
    database.set_enable_write_thread_adaptive_yield(false);
    database.set_max_manifest_file_size(4 << 20);
    database.set_log_level(LogLevel::Warn);
    database.set_keep_log_file_num(2);
    database.set_max_log_file_size(1 << 20);
    database.set_stats_dump_period_sec(0);
    database.set_stats_persist_period_sec(0);
    database
}

fn family_options(cache: &Cache, write_buffer_bytes: usize) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_block_size(8 << 10);
    blocks.set_cache_index_and_filter_blocks(true);
    let mut family = Options::default();
    family.set_block_based_table_factory(&blocks);
    family.set_write_buffer_size(write_buffer_bytes);
    family.set_max_write_buffer_number(MEMTABLES.into());
    family.set_arena_block_size((write_buffer_bytes / 16).clamp(64 << 10, 1 << 20));
    // Young data is soon rewritten or removed, so compressing it is wasted effort.
    let (plain, lz4) = (DBCompressionType::None, DBCompressionType::Lz4);
    family.set_compression_per_level(&[plain, plain, lz4, lz4, lz4, lz4, lz4]);
    // Compact files with many deletions early, so that space is reclaimed.
    family.add_compact_on_deletion_collector_factory(1024, 512, 0.5);
    family
}

fn failure(error: rocksdb::Error) -> io::Error {
    let kind = error.kind();
    let text = error.into_string();
    let kind = match kind {
        rocksdb::ErrorKind::Corruption => io::ErrorKind::InvalidData,
        // The bindings drop RocksDB's subcode, so match the C library's error text.
        _ if text.contains("No space left on device") => io::ErrorKind::StorageFull,
        _ if text.contains("Disk quota exceeded") => io::ErrorKind::QuotaExceeded,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, text)
}

/// The current generation of the database under `dir`, as recorded in its `current` file.
///
/// # Errors
/// When an I/O error occurs.
pub fn current_generation(dir: &Path) -> io::Result<Option<u64>> {
    match fs::read_to_string(dir.join(CURRENT)) {
        Ok(text) => {
            let number = text.trim().parse().map_err(|_| io::Error::other("the file `current` is damaged"))?;
            Ok(Some(number))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The directory of generation `number`.
#[must_use]
pub fn generation_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{GENERATION}{number}"))
}

/// Durably makes `number` the current generation.
///
/// # Errors
/// When an I/O error occurs.
pub fn switch_generation(dir: &Path, number: u64) -> io::Result<()> {
    durable::write(&dir.join(CURRENT), format!("{number}\n").as_bytes())
}

/// Moves a received checkpoint into place as the current generation, and clears the damage marker.
///
/// # Errors
/// When an I/O error occurs.
pub fn adopt(dir: &Path, checkpoint_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let number = current_generation(dir).ok().flatten().unwrap_or(0) + 1;
    let path = generation_path(dir, number);
    if path.exists() {
        fs::remove_dir_all(&path)?;
    }
    fs::rename(checkpoint_dir, &path)?;
    switch_generation(dir, number)?;
    match fs::remove_file(dir.join(DAMAGED)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Durably marks the database as damaged, so that it is not used again.
///
/// # Errors
/// When an I/O error occurs.
pub fn mark_damaged(dir: &Path, reason: &str) -> io::Result<()> {
    // In place: only its existence matters, and another reader may abort the process at any moment.
    fs::write(dir.join(DAMAGED), reason)?;
    fs::File::open(dir.join(DAMAGED))?.sync_all()?;
    fs::File::open(dir)?.sync_all()
}

/// The reason why the database must not be used again, if it is marked as damaged.
#[must_use]
pub fn damage(dir: &Path) -> Option<String> {
    fs::read_to_string(dir.join(DAMAGED)).ok()
}

/// Removes all generations except `number`, such as leftovers of an interrupted install.
///
/// # Errors
/// When an I/O error occurs.
pub fn remove_other_generations(dir: &Path, number: u64) -> io::Result<()> {
    let kept = generation_path(dir, number);
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let generation = entry.file_name().to_str().is_some_and(|name| name.starts_with(GENERATION));
        if generation && entry.path() != kept {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

const CURRENT: &str = "current";
const GENERATION: &str = "db.";
