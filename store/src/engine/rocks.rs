//! RocksDB, configured for a state machine that is recovered from the Raft log.
//!
//! Its own WAL is disabled: writes go to memtables, and all column families are flushed atomically,
//! so a crash leaves a prefix of the writes. Records are keyed by revision, and each key is written
//! once and deleted once, so compaction mostly moves files.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB,
    DBCompressionType, FlushOptions, IteratorMode, LogLevel, Options, ReadOptions, WriteBatch,
    WriteOptions,
};

use super::{Batch, Database, EngineOptions, FAMILIES, Family, Step};
use crate::limits::STALL_CHECK_BYTES;
use crate::mvcc::record::Stamp;

/// Memtables per family. Writes stop while all of them are full.
const MEMTABLES: u8 = 3;

/// Each memtable becomes a table, and flushes and checkpoints take time for every table. So in a
/// large store, memtables grow to this fraction of the tables' size, up to a multiple of their own.
const MEMTABLE_FRACTION: usize = 64;
const MEMTABLE_GROWTH_MAX: usize = 8;

/// Each holds a descriptor and its index.
const OPEN_TABLES_MAX: i32 = 256;

const BASE_LEVEL_BYTES: u64 = 32 << 20;
const TABLE_BYTES: u64 = 8 << 20;
/// Until it ends, a compaction holds its data twice. Deleting its inputs then stalls some disks.
const COMPACTION_BYTES_MAX: u64 = 32 << 20;

/// The layout of new tables. RocksDB's default rises with its releases, but tables reach members of
/// the previous release in snapshots, and stay after a downgrade. Raising it is a new data format.
const TABLE_FORMAT_VERSION: i32 = 7;

/// Slices of a full manual compaction.
const COMPACT_SLICES: i64 = 32;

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

pub(super) struct Rocks {
    db: DB,
    /// Bytes written since [`Database::may_stall`] last asked RocksDB and was told no.
    unchecked_bytes: AtomicUsize,
    /// The size of the records' memtables in a small store, and its present multiple.
    write_buffer_bytes: usize,
    growth: AtomicUsize,
}

impl Rocks {
    pub(super) fn open(path: &Path, options: EngineOptions) -> io::Result<Self> {
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let families = FAMILIES.map(|family| {
            // Everything but the records is small and rarely written.
            let buffer = if family == Family::Records {
                options.write_buffer_bytes
            } else {
                1 << 20
            };
            ColumnFamilyDescriptor::new(family.name(), family_options(&cache, buffer))
        });

        let db =
            DB::open_cf_descriptors(&database_options(options), path, families).map_err(failure)?;
        Ok(Self::new(db, options.write_buffer_bytes))
    }

    pub(super) fn open_read_only(path: &Path) -> io::Result<Self> {
        let names = FAMILIES.map(Family::name);
        let mut options = Options::default();
        options.set_max_open_files(OPEN_TABLES_MAX);
        let db = DB::open_cf_for_read_only(&options, path, names, false).map_err(failure)?;
        Ok(Self::new(db, 0))
    }

    fn new(db: DB, write_buffer_bytes: usize) -> Self {
        Self {
            db,
            unchecked_bytes: AtomicUsize::new(0),
            write_buffer_bytes,
            growth: AtomicUsize::new(1),
        }
    }

    fn records_property(&self, name: &str) -> Option<u64> {
        self.db
            .property_int_value_cf(self.family(Family::Records), name)
            .ok()?
    }

    fn sum_of_families(&self, property: &str) -> u64 {
        let value = |family| self.db.property_int_value_cf(self.family(family), property);
        FAMILIES
            .iter()
            .map(|family| value(*family).ok().flatten().unwrap_or(0))
            .sum()
    }

    fn resize_memtables(&self) {
        let tables = self.records_property("rocksdb.live-sst-files-size");
        let wanted = tables.unwrap_or(0) as usize / MEMTABLE_FRACTION;
        let growth = (wanted / self.write_buffer_bytes.max(1)).clamp(1, MEMTABLE_GROWTH_MAX);
        if self.growth.swap(growth, Ordering::Relaxed) == growth {
            return;
        }

        let bytes = (growth * self.write_buffer_bytes).to_string();
        let options = [("write_buffer_size", bytes.as_str())];
        if let Err(error) = self
            .db
            .set_options_cf(self.family(Family::Records), &options)
        {
            tracing::warn!(%error, "cannot resize the memtables");
        }
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        self.db
            .cf_handle(family.name())
            .expect("all families are created on open")
    }
}

impl Database for Rocks {
    fn write(&self, batch: &Batch) -> io::Result<()> {
        let mut native = WriteBatch::with_capacity_bytes(batch.size_in_bytes());
        for (family, key, value) in batch.writes() {
            match value {
                Some(value) => native.put_cf(self.family(family), key, value),
                None => native.delete_cf(self.family(family), key),
            }
        }

        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.unchecked_bytes
            .fetch_add(native.size_in_bytes(), Ordering::Relaxed);
        self.db.write_opt(native, &options).map_err(failure)
    }

    fn may_stall(&self) -> bool {
        if self.unchecked_bytes.load(Ordering::Relaxed) < STALL_CHECK_BYTES {
            return false;
        }

        let property = |name| self.records_property(name);
        let is_last_memtable =
            property("rocksdb.num-immutable-mem-table") >= Some(u64::from(MEMTABLES - 1));
        let may_stall = is_last_memtable || property("rocksdb.actual-delayed-write-rate") > Some(0);

        // After a yes, every call asks again until RocksDB has caught up.
        if !may_stall {
            self.unchecked_bytes.store(0, Ordering::Relaxed);
        }
        may_stall
    }

    fn flush(&self) -> io::Result<()> {
        let families = FAMILIES.map(|family| self.family(family));
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db
            .flush_cfs_opt(&families, &options)
            .map_err(failure)?;

        self.resize_memtables();
        Ok(())
    }

    fn checkpoint(&self, dir: &Path) -> io::Result<()> {
        // Checkpoints flush first by default; there is no WAL to copy instead.
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(dir))
            .map_err(failure)
    }

    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Bytes>> {
        let value = self.db.get_cf(self.family(family), key).map_err(failure)?;
        Ok(value.map(Bytes::from))
    }

    fn get_records(&self, stamps: &[Stamp]) -> io::Result<Option<Vec<Bytes>>> {
        if let [stamp] = stamps {
            return Ok(self
                .get(Family::Records, &stamp.to_bytes())?
                .map(|record| vec![record]));
        }

        let keys: Vec<_> = stamps.iter().map(|stamp| stamp.to_bytes()).collect();
        let found = self
            .db
            .batched_multi_get_cf(self.family(Family::Records), &keys, false)
            .into_iter();
        found
            .map(|record| {
                Ok(record
                    .map_err(failure)?
                    .map(|record| Bytes::copy_from_slice(&record)))
            })
            .collect()
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> io::Result<()> {
        let mut options = ReadOptions::default();
        // A scan would evict the blocks that point reads need.
        options.fill_cache(false);
        let mut pairs = self.db.raw_iterator_cf_opt(self.family(family), options);
        pairs.seek(from);
        while let Some((key, value)) = pairs.item() {
            if visit(key, value) == Step::Stop {
                return Ok(());
            }
            pairs.next();
        }
        pairs.status().map_err(failure)
    }

    fn compact(&self, stop: &dyn Fn() -> bool) {
        let family = self.family(Family::Records);
        let edge = |mode| {
            self.db
                .iterator_cf(family, mode)
                .next()
                .and_then(Result::ok)
        };
        let revision =
            |pair: (Box<[u8]>, Box<[u8]>)| Stamp::from_bytes(&pair.0).ok().map(|stamp| stamp.main);
        let (Some(first), Some(last)) = (
            edge(IteratorMode::Start).and_then(revision),
            edge(IteratorMode::End).and_then(revision),
        ) else {
            return;
        };

        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        // In slices, so that it can stop early.
        let slice = (last - first) / COMPACT_SLICES + 1;
        let mut from = first;
        while from <= last && !stop() {
            // The first slice is open, since compacted records mostly lie before the first live one.
            let start = (from > first).then(|| Stamp::first(from).to_bytes());
            let end = Stamp::first(from + slice).to_bytes();
            self.db
                .compact_range_cf_opt(family, start, Some(end), &options);
            from += slice;
        }
    }

    fn unflushed_bytes(&self) -> u64 {
        self.sum_of_families("rocksdb.cur-size-all-mem-tables")
    }

    fn checkpoint_bytes(&self) -> u64 {
        self.sum_of_families("rocksdb.live-sst-files-size") + self.unflushed_bytes()
    }
}

fn database_options(options: EngineOptions) -> Options {
    let mut database = Options::default();
    database.create_if_missing(true);
    database.create_missing_column_families(true);
    database.set_atomic_flush(true);
    database.set_db_write_buffer_size(2 * MEMTABLE_GROWTH_MAX * options.write_buffer_bytes);

    database.set_max_background_jobs(2);
    database.set_max_open_files(OPEN_TABLES_MAX);
    database.set_bytes_per_sync(1 << 20);
    // Otherwise, a read on the store's thread may be the one that deletes obsolete tables.
    database.set_avoid_unnecessary_blocking_io(true);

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
    blocks.set_format_version(TABLE_FORMAT_VERSION);
    blocks.set_block_cache(cache);
    blocks.set_block_size(8 << 10);
    // The index of one large table would displace a whole shard of the cache at every read.
    blocks.set_cache_index_and_filter_blocks(false);

    let mut family = Options::default();
    family.set_block_based_table_factory(&blocks);
    family.set_write_buffer_size(write_buffer_bytes);
    family.set_max_write_buffer_number(MEMTABLES.into());
    family.set_arena_block_size((write_buffer_bytes / 16).clamp(64 << 10, 1 << 20));

    // With one compression on all levels, a table moves down without being rewritten.
    family.set_compression_type(DBCompressionType::Lz4);

    family.set_max_bytes_for_level_base(BASE_LEVEL_BYTES);
    family.set_target_file_size_base(TABLE_BYTES);
    family.set_max_compaction_bytes(COMPACTION_BYTES_MAX);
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
