//! The write-ahead log on disk: group commit on one thread, and readers that never wait for it.
//!
//! `append` adds entries to the in-memory tail and to a queue, and returns. The thread takes
//! everything that was queued during the last sync, writes it as one frame, syncs once, and reports
//! completion. Votes, truncations and purges use the same queue, so the order on disk is the order
//! of calls. A failed write or sync aborts the process, because the contents of the disk are
//! unknown afterwards.
//!
//! The commit index is written with the next frame, or by itself once the log has been idle for a
//! moment. It is never synced on its own: it survives a crash of the process, but after a power
//! failure it may be as old as the last synced frame.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::io::disk::{Disk, File};
use crate::io::random::Random;
use crate::io::time::Instant;
use crate::io::worker::{Signal, Worker};
use crate::limits::LOG_UNWRITTEN_BYTES_MAX;
use crate::metrics::WalMetrics;
use crate::wal_format::frame::decode_record;
use crate::wal_format::recovery::Damage;
use crate::wal_format::segment::Owner;
use crate::wal_format::{Entry, EntryId, Position, Record};

mod files;
mod open;
mod tail;
#[cfg(test)]
mod tests;
mod writer;

pub use self::files::is_log_file;
pub use self::open::owner;
use self::tail::Tail;

/// Called on the log's thread once the change is durable. Must not block.
pub type Done = Box<dyn FnOnce() + Send>;

/// Options of a log.
#[derive(Clone, Debug)]
pub struct WalOptions {
    pub dir: PathBuf,
    pub owner: Owner,
    /// The size of a segment; a frame that exceeds it gets a larger one.
    pub segment_bytes: u64,
    /// Memory for the newest entries.
    pub cache_bytes: usize,
    /// `false` disables syncing, for tests and benchmarks only.
    pub fsync: bool,
}

/// Why a log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Damage(#[from] Damage),
}

enum Job {
    Append { entries: Vec<Entry>, done: Done },
    Vote { vote: Bytes, done: Done },
    Truncate { from: u64 },
    Purge { id: EntryId },
}

struct Shared {
    tail: Mutex<Tail>,
    queue: Mutex<Vec<Job>>,
    signal: Arc<Signal>,
    /// The files of all live segments, by number.
    segments: Mutex<BTreeMap<u32, Arc<dyn File>>>,
    /// When the log's thread began the step that it is in.
    busy_since: Mutex<Option<Instant>>,
    metrics: WalMetrics,
}

impl Shared {
    fn push(&self, job: Job) {
        self.queue.lock().push(job);
        self.signal.wake();
    }
}

/// An open log. Dropping it writes what is queued and stops the thread.
pub struct Wal {
    shared: Arc<Shared>,
    _writer: Worker,
}

/// Reads the log from any thread.
#[derive(Clone)]
pub struct WalReader {
    shared: Arc<Shared>,
}

impl Wal {
    /// Recovers the log in `options.dir`, or starts an empty one.
    ///
    /// # Errors
    /// When the directory is unusable or belongs to another member, or when acknowledged data is
    /// lost.
    pub fn open(
        disk: Arc<dyn Disk>,
        random: &dyn Random,
        options: WalOptions,
    ) -> Result<Self, OpenError> {
        Self::open_measured(disk, random, options, WalMetrics::default())
    }

    /// [`Wal::open`] that reports write and sync latencies.
    ///
    /// # Errors
    /// As [`Wal::open`].
    pub fn open_measured(
        disk: Arc<dyn Disk>,
        random: &dyn Random,
        options: WalOptions,
        metrics: WalMetrics,
    ) -> Result<Self, OpenError> {
        open::open(disk, random, options, metrics)
    }

    /// Appends entries; they are readable immediately.
    pub fn append(&self, entries: Vec<Entry>, done: Done) {
        self.append_quietly(entries, done);
        self.wake();
    }

    /// [`Wal::append`] without waking the log's thread; the caller must call [`Wal::wake`].
    pub fn append_quietly(&self, entries: Vec<Entry>, done: Done) {
        {
            let mut tail = self.shared.tail.lock();
            for entry in &entries {
                tail.append(entry.clone());
            }
        }
        self.shared.queue.lock().push(Job::Append { entries, done });
    }

    /// Wakes the log's thread to process the queue.
    pub fn wake(&self) {
        self.shared.signal.wake();
    }

    pub fn save_vote(&self, vote: Bytes, done: Done) {
        self.shared.tail.lock().set_vote(vote.clone());
        self.shared.push(Job::Vote { vote, done });
    }

    /// Marks entries up to and including `id` as committed.
    pub fn commit(&self, id: EntryId) {
        self.shared.tail.lock().set_committed(id);
    }

    /// Removes the entries from `from` on.
    pub fn truncate(&self, from: u64) {
        self.shared.tail.lock().truncate(from);
        self.shared.push(Job::Truncate { from });
    }

    /// Removes the entries up to and including `id`; their segments are recycled in the background.
    pub fn purge(&self, id: EntryId) {
        self.shared.tail.lock().purge(id);
        self.shared.push(Job::Purge { id });
    }

    pub fn reader(&self) -> WalReader {
        WalReader {
            shared: self.shared.clone(),
        }
    }
}

impl WalReader {
    /// Blocks the log's thread, as a stalled disk would, until the returned sender is dropped.
    #[cfg(test)]
    pub(crate) fn stall(&self) -> std::sync::mpsc::Sender<()> {
        let (go_on, stalled) = std::sync::mpsc::channel();
        // Rewrites the current vote; its callback runs on the log's thread.
        let done: Done = Box::new(move || {
            let _ = stalled.recv();
        });
        self.shared.push(Job::Vote {
            vote: self.vote(),
            done,
        });
        go_on
    }

    /// How long the write and sync under way have taken so far.
    pub(crate) fn busy_for(&self) -> Duration {
        let since = *self.shared.busy_since.lock();
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Whether as many entries wait for the disk as memory may hold.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.shared.tail.lock().excess_bytes() >= LOG_UNWRITTEN_BYTES_MAX
    }

    pub fn vote(&self) -> Bytes {
        self.shared.tail.lock().vote()
    }

    /// The last entry known to be committed.
    pub fn committed(&self) -> Option<EntryId> {
        self.shared.tail.lock().committed()
    }

    /// The last purged id and the last id.
    pub fn bounds(&self) -> (Option<EntryId>, Option<EntryId>) {
        let tail = self.shared.tail.lock();
        (tail.purged(), tail.last())
    }

    pub fn id_at(&self, index: u64) -> Option<EntryId> {
        self.shared.tail.lock().id_at(index)
    }

    /// The last entry that must be purged for the log's files to take at most `bytes`.
    ///
    /// # Errors
    /// When a file's size cannot be read.
    pub fn last_beyond(&self, bytes: u64) -> io::Result<Option<u64>> {
        let segments = self.shared.segments.lock().clone();
        let mut sum = 0;
        for (number, file) in segments.iter().rev() {
            sum += file.size()?;
            if sum > bytes {
                return Ok(self.shared.tail.lock().last_before_segment(number + 1));
            }
        }
        Ok(None)
    }

    /// The entries of `start..end` if all of them are cached; never touches the disk.
    pub fn cached(&self, start: u64, end: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        let slice = self.shared.tail.lock().slice(start, end, bytes_max);
        slice.stored.is_empty().then_some(slice.cached)
    }

    /// The existing entries of `start..end`, ending early once `bytes_max` is exceeded. May read
    /// files.
    ///
    /// # Errors
    /// When a file cannot be read or is damaged.
    pub fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (slice, files) = {
            let tail = self.shared.tail.lock();
            let slice = tail.slice(start, end, bytes_max);
            // Cloned under the same lock, so a segment that is retired meanwhile stays readable
            // through its handle.
            let files = if slice.stored.is_empty() {
                BTreeMap::new()
            } else {
                self.shared.segments.lock().clone()
            };
            (slice, files)
        };

        let mut entries = Vec::with_capacity(slice.stored.len() + slice.cached.len());
        for run in slice.stored.chunk_by(|a, b| adjacent(a.1, b.1)) {
            read_run(&files, run, &mut entries)?;
        }
        entries.extend(slice.cached);
        Ok(entries)
    }
}

/// Whether two records are close enough for a single read; a frame header may lie between them.
fn adjacent(a: Position, b: Position) -> bool {
    const GAP_MAX: u32 = 64;
    let end = a.offset.saturating_add(a.length);
    a.segment == b.segment && b.offset >= end && b.offset - end <= GAP_MAX
}

fn read_run(
    files: &BTreeMap<u32, Arc<dyn File>>,
    run: &[(EntryId, Position)],
    entries: &mut Vec<Entry>,
) -> io::Result<()> {
    let first = run[0].1;
    let last = run[run.len() - 1].1;
    let file = files.get(&first.segment).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            format!("log segment {} is gone", first.segment),
        )
    })?;

    let mut buffer = vec![0; (last.offset + last.length - first.offset) as usize];
    file.read_at(&mut buffer, first.offset.into())?;
    let bytes = Bytes::from(buffer);

    for (id, position) in run {
        let start = (position.offset - first.offset) as usize;
        match decode_record(&bytes.slice(start..start + position.length as usize)) {
            Some(Record::Entry(entry)) if entry.id == *id => entries.push(entry),
            _ => {
                let what = format!(
                    "log segment {} byte {} does not hold entry {}",
                    position.segment, position.offset, id.index
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, what));
            }
        }
    }
    Ok(())
}
