//! The replicated state machine: applies committed log entries and serves reads of the result.
//!
//! Each member has one [`State`], owned by the task that applies entries, and any number of
//! [`Reader`]s of what it has committed. RocksDB runs without its own WAL, because the Raft log is
//! the durable record. The watermark is written in the same batch as the data, and all column
//! families are flushed together, so a crash leaves a consistent prefix of the log's effects, and
//! the watermark tells where replay must start.
//!
//! Applying is a pure function of state and command: no clock, no randomness, no iteration over
//! hash maps. Otherwise the members would diverge.

pub mod agreed;
mod apply;
pub(crate) mod auth_records;
pub mod check;
mod compactor;
pub(crate) mod core;
mod cost;
pub mod hash;
pub(crate) mod load;
mod members;
mod reader;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
pub(crate) mod watermark;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, mem};

use bytes::Bytes;

use self::apply::{Stage, Writer};
use self::compactor::Compactor;
use self::core::{Contents, Core};
pub use self::reader::{LeaseChanges, Reader, Size};
use self::watermark::Watermark;
use crate::auth::Caller;
use crate::command::{Command, Reply};
use crate::engine::{Engine, EngineOptions};
use crate::ids::LogIndex;
use crate::io::clock::Stopwatch;
use crate::io::disk::disk;
use crate::io::worker::Worker;
pub use crate::lease::table::LeaseChange;
pub use crate::maintenance::CompactionPace;
use crate::metrics::StateMetrics;
use crate::watch::hub::Hub;
use crate::{engine, limits};

/// Memory budgets of the state machine. The defaults suit a member on a small machine.
#[derive(Clone, Debug)]
pub struct StateOptions {
    /// RocksDB's block cache.
    pub block_cache_bytes: usize,
    /// Unflushed data at which RocksDB flushes on its own.
    pub write_buffer_bytes: usize,
    /// The index's cache of small values.
    pub value_cache_bytes: usize,
    /// The ring of recent revisions, from which watchers are served without reading the disk.
    pub watch_ring_bytes: usize,
    /// Watchers of at most this many keys replay history through the index; others scan all
    /// records.
    pub watch_replay_keys: usize,
    /// Whether physical compaction runs on its own thread. Otherwise, call [`State::compact_step`].
    pub background_compaction: bool,
    pub compaction_pace: CompactionPace,
    /// Unregistered by default.
    pub metrics: StateMetrics,
}

impl Default for StateOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 8 << 20,
            write_buffer_bytes: 4 << 20,
            value_cache_bytes: limits::CACHE_BYTES,
            watch_ring_bytes: limits::WATCH_RING_BYTES,
            watch_replay_keys: limits::WATCH_REPLAY_KEYS,
            background_compaction: true,
            compaction_pace: CompactionPace::default(),
            metrics: StateMetrics::default(),
        }
    }
}

/// The log position up to which entries were applied. `consensus` is opaque here: it holds the log
/// id and the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    pub index: LogIndex,
    pub consensus: Bytes,
}

/// The context of a command: its log index and the caller whose permissions apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    pub index: LogIndex,
    pub caller: Caller,
}

/// Why a state could not be opened or installed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("state database: {0}")]
    Io(#[from] io::Error),
    /// A record cannot be decoded.
    #[error("state database is damaged: {0}")]
    Damaged(String),
}

impl OpenError {
    /// Whether the data itself is damaged, as opposed to an error in accessing it.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io(error) => error.kind() == io::ErrorKind::InvalidData,
            Self::Damaged(_) => true,
        }
    }
}

impl From<OpenError> for io::Error {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Io(error) => error,
            OpenError::Damaged(_) => io::Error::new(io::ErrorKind::InvalidData, error),
        }
    }
}

/// Applies commands; the only writer.
pub struct State {
    dir: PathBuf,
    options: StateOptions,
    generation: u64,
    core: Arc<Core>,
    engine: Arc<Engine>,
    hub: Arc<Hub>,
    reader: Arc<Reader>,
    compactor: Arc<Compactor>,
    _compaction: Option<Worker>,
    stage: Stage,
    applied: Applied,
}

/// A handle for slow operations, which can run on other threads while commands are applied.
#[derive(Clone)]
pub struct Storage {
    core: Arc<Core>,
}

impl State {
    /// Opens or creates the state in `dir` and rebuilds the index.
    ///
    /// # Errors
    /// When the directory or the database cannot be read or is damaged.
    pub fn open(dir: &Path, options: StateOptions) -> Result<Self, OpenError> {
        disk().create_dir(dir)?;
        let found = engine::current_generation(dir)?;
        let generation = found.unwrap_or(1);
        engine::remove_other_generations(dir, generation)?;
        let engine = Arc::new(Engine::open(
            &engine::generation_path(dir, generation),
            engine_options(&options),
        )?);
        // A new database becomes the current one only once it exists.
        if found.is_none() {
            engine::switch_generation(dir, generation)?;
        }

        let contents = Contents::load(&engine, options.value_cache_bytes)?;
        let applied = contents.applied.clone();
        let pruned = contents.pruned;
        let revision = contents.index.revision();
        let floor = contents.index.floor();

        let core = Arc::new(Core::new(engine.clone(), contents, options.metrics.clone()));
        let hub = Arc::new(Hub::new(
            core.clone(),
            revision,
            options.watch_ring_bytes,
            options.watch_replay_keys,
        ));
        let compactor = Arc::new(Compactor::new(core.clone(), pruned));
        let reader = Arc::new(Reader::new(core.clone(), hub.clone(), compactor.clone()));
        let compaction = options
            .background_compaction
            .then(|| compactor.clone().start(options.compaction_pace))
            .transpose()?;

        let stage = Stage {
            revision,
            floor,
            auth: core.auth(),
            ..Stage::default()
        };

        // Resume a compaction that a crash interrupted.
        compactor.wake();
        Ok(Self {
            dir: dir.to_owned(),
            options,
            generation,
            core,
            engine,
            hub,
            reader,
            compactor,
            _compaction: compaction,
            stage,
            applied,
        })
    }

    /// The last committed position.
    pub fn applied(&self) -> &Applied {
        &self.applied
    }

    /// Applies a command of the member itself, without checking permissions.
    pub fn apply(&mut self, command: &Command) -> Reply {
        let index = LogIndex(self.applied.index.0 + 1);
        self.apply_as(
            &Context {
                index,
                caller: Caller::Internal,
            },
            command,
        )
    }

    /// Applies a command if its caller is permitted to. Later commands see the effect immediately,
    /// readers after [`State::commit`].
    pub fn apply_as(&mut self, context: &Context, command: &Command) -> Reply {
        let previous_wanted = self.hub.previous_wanted();
        Writer::new(&self.core, &self.engine, &mut self.stage, previous_wanted)
            .apply(context, command)
    }

    /// Commits everything applied since the last commit, together with the watermark, in one write,
    /// and publishes it to readers and watchers. Only then may replies be sent. A failed write ends
    /// the process, since the entries must not count as applied.
    pub fn commit(&mut self, applied: Applied) {
        let Stage {
            revision, floor, ..
        } = self.stage;
        let fresh = Stage {
            revision,
            floor,
            auth: self.stage.auth.clone(),
            ..Stage::default()
        };
        let Stage {
            mut batch,
            revision,
            floor,
            records,
            blocks,
            lease_changes,
            members_changed,
            agreed,
            counts,
            auth,
            token_changes,
        } = mem::replace(&mut self.stage, fresh);

        let last_staged = blocks.last().map(|block| block.revision);
        assert_eq!(
            records.last().map(|(stamp, _)| stamp.main),
            last_staged,
            "the stored records and the watchers' events end at the same revision"
        );
        assert!(
            last_staged.is_none_or(|last| last == revision),
            "the committed revision is that of the last change"
        );
        // The batch has its own copy.
        drop(records);

        let watermark = Watermark {
            revision,
            floor,
            applied,
        };
        if planted!(WatermarkApart) {
            Watermark {
                revision,
                floor,
                applied: self.applied.clone(),
            }
            .put(&mut batch);
        } else {
            watermark.put(&mut batch);
        }

        let writing = Stopwatch::start();
        self.engine.write_or_exit(batch);
        self.core
            .metrics
            .commit
            .observe(writing.elapsed().as_secs_f64());
        self.core.metrics.add(&counts);

        // Published before the data, so that whoever sees a change also sees the permissions that
        // preceded it.
        self.core.publish_auth(auth, &token_changes);
        let compacted = self.hub.publish(blocks, || {
            let mut index = self.core.index.write();
            let compacted = floor > index.floor();
            index.publish(revision, floor);
            drop(index);

            self.core.set_applied(watermark.applied.clone());
            compacted
        });

        self.applied = watermark.applied;
        self.publish_leases(&lease_changes);

        if members_changed {
            self.core.notify_members();
        }
        if agreed {
            self.core
                .agreed_version
                .send_modify(|version| *version += 1);
        }
        if compacted {
            self.compactor.wake();
        }
    }

    fn publish_leases(&self, changes: &[LeaseChange]) {
        if changes.is_empty() {
            return;
        }

        let version = {
            let mut log = self.core.lease_changes.lock();
            changes.iter().for_each(|change| log.push(*change));
            log.version()
        };
        for change in changes {
            self.core.metrics.note_lease(change);
        }
        self.core.lease_version.send_replace(version);
    }

    /// Makes everything committed durable. Blocking; [`State::storage`] does it on another thread.
    ///
    /// # Errors
    /// When an I/O error occurs; the durable position is then unchanged.
    pub fn flush(&self) -> io::Result<Applied> {
        self.core.flush()
    }

    /// Flushes and hard-links a consistent copy into `dir`, which must not exist.
    ///
    /// # Errors
    /// When an I/O error occurs.
    pub fn checkpoint(&self, dir: &Path) -> io::Result<Applied> {
        self.storage().checkpoint(dir)
    }

    /// A handle for flushing and checkpointing on another thread.
    pub fn storage(&self) -> Storage {
        Storage {
            core: self.core.clone(),
        }
    }

    pub fn reader(&self) -> Arc<Reader> {
        self.reader.clone()
    }

    /// Replaces the contents with a received checkpoint, whose directory is moved into place. It
    /// must be on the same file system, with its files synced. Readers and watchers survive:
    /// watchers continue from their revision, or are cancelled if it was compacted.
    /// [`State::applied`] is then the checkpoint's.
    ///
    /// # Errors
    /// When the checkpoint cannot be opened; the old contents are kept.
    pub fn install(&mut self, checkpoint_dir: &Path) -> Result<(), OpenError> {
        assert!(
            self.stage.records.is_empty(),
            "applied commands must be committed before a checkpoint is installed"
        );

        let generation = self.generation + 1;
        let path = engine::generation_path(&self.dir, generation);
        // An earlier attempt may have failed after the rename.
        disk().remove_tree(&path)?;
        disk().rename(checkpoint_dir, &path)?;
        let engine = Arc::new(Engine::open(&path, engine_options(&self.options))?);
        let contents = Contents::load(&engine, self.options.value_cache_bytes)?;
        // The commit point: after a crash, the state opens from the checkpoint.
        engine::switch_generation(&self.dir, generation)?;

        let applied = contents.applied.clone();
        let pruned = contents.pruned;
        self.stage = Stage {
            revision: contents.index.revision(),
            floor: contents.index.floor(),
            auth: contents.auth.clone(),
            ..Stage::default()
        };
        self.compactor.replace(pruned, || {
            let expose = || self.core.replace(engine.clone(), contents);
            // The old contents are freed when neither readers nor watchers wait any more.
            let _old_contents = self.hub.reset(self.stage.revision, expose);
        });

        self.applied = applied;
        // Readers may still use the old engine for a moment.
        mem::replace(&mut self.engine, engine).remove_on_drop();
        self.generation = generation;
        Ok(())
    }

    /// Runs one slice of physical compaction, for a state without a compaction thread; returns
    /// false when done.
    pub fn compact_step(&self) -> bool {
        self.compactor.step()
    }
}

impl Storage {
    /// Makes everything committed durable and returns the position that is now durable.
    ///
    /// # Errors
    /// When an I/O error occurs.
    pub fn flush(&self) -> io::Result<Applied> {
        self.core.flush()
    }

    /// See [`State::checkpoint`]. Returns the copy's position, which may be newer than the last
    /// flush.
    ///
    /// # Errors
    /// When an I/O error occurs.
    pub fn checkpoint(&self, dir: &Path) -> io::Result<Applied> {
        let engine = self.core.engine();
        engine
            .checkpoint(dir)
            .map_err(|error| engine.exit_if_full(error))?;
        Ok(watermark::read_applied(dir)?)
    }

    /// Reclaims the disk space freed by compaction, until `stop` returns true. Slow, but blocks
    /// nothing else.
    ///
    /// # Errors
    /// When an I/O error occurs.
    pub fn reclaim(&self, stop: &dyn Fn() -> bool) -> io::Result<()> {
        self.core.flush()?;
        self.core.engine().compact(stop);
        Ok(())
    }

    /// Committed but unflushed bytes, which would have to be replayed from the log after a crash.
    pub fn unflushed_bytes(&self) -> u64 {
        self.core.engine().unflushed_bytes()
    }

    /// See [`Engine::checkpoint_bytes`].
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        self.core.engine().checkpoint_bytes()
    }
}

fn engine_options(options: &StateOptions) -> EngineOptions {
    let StateOptions {
        block_cache_bytes,
        write_buffer_bytes,
        ..
    } = *options;
    EngineOptions {
        block_cache_bytes,
        write_buffer_bytes,
    }
}
