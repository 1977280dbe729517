//! Manages the log's directory: file names, spare files, and a thread that prepares and removes
//! files.
//!
//! Creating or removing a segment takes milliseconds (allocation, directory sync), so it is done in
//! the background: the log's thread normally just renames a spare that is ready. A spare has been
//! filled completely, with zeros or old frames, because a synced write to merely allocated space
//! also updates file system metadata, which makes it a third slower. Segments are removed strictly
//! oldest first, each removal durable before the next, so the remaining ones are always
//! consecutive.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::io::disk::{Disk, File};
use crate::io::worker::{Cause, Next, Signal, Worker};

/// The first segment is smaller, because startup waits until it is filled.
const FIRST_SEGMENT_BYTES: u64 = 8 << 20;
/// Fill in small writes: the page cache would keep a large one as a single unit, and write back all
/// of it for each small change.
const FILL_BYTES: usize = 4 << 10;
const FILL_SYNC_BYTES: u64 = 1 << 20;
/// Spare files to keep; further ones are removed.
const SPARES_MAX: usize = 2;
pub(super) const SEGMENT: &str = ".wal";
const SPARE: &str = ".spare";
const UNFINISHED: &str = ".tmp";

/// Whether the log has written the file of this name.
pub fn is_log_file(name: &str) -> bool {
    let number = [SEGMENT, SPARE, UNFINISHED]
        .iter()
        .find_map(|suffix| name.strip_suffix(suffix));
    number.is_some_and(|number| u64::from_str_radix(number, 16).is_ok())
}

pub(super) fn segment_path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:016x}{SEGMENT}"))
}

/// The contents of a log's directory.
pub(super) struct Listing {
    /// Segment numbers, ascending.
    pub(super) segments: Vec<u64>,
    pub(super) spares: Vec<PathBuf>,
}

/// Lists the directory and removes files whose creation was interrupted.
pub(super) fn list(disk: &dyn Disk, dir: &Path) -> io::Result<Listing> {
    let mut listing = Listing {
        segments: Vec::new(),
        spares: Vec::new(),
    };
    for name in disk.list(dir)? {
        if let Some(number) = name.strip_suffix(SEGMENT) {
            match u64::from_str_radix(number, 16) {
                Ok(sequence) => listing.segments.push(sequence),
                Err(_) => tracing::warn!(name, "ignoring an unknown file in the log's directory"),
            }
        } else if name.ends_with(SPARE) {
            listing.spares.push(dir.join(name));
        } else if name.ends_with(UNFINISHED) {
            disk.remove(&dir.join(name))?;
        }
    }

    listing.segments.sort_unstable();
    Ok(listing)
}

enum Chore {
    Prepare,
    Retire { path: PathBuf, file: Arc<dyn File> },
}

struct Pool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    spares: Mutex<Vec<PathBuf>>,
    preparing: AtomicBool,
    names: AtomicU64,
    chores: Mutex<VecDeque<Chore>>,
    /// Segments whose removal has failed or waits for an older one's, oldest first.
    overdue: Mutex<VecDeque<PathBuf>>,
}

/// Provides files for new segments and recycles old ones.
pub(super) struct Files {
    pool: Arc<Pool>,
    signal: Arc<Signal>,
    _worker: Worker,
}

impl Files {
    pub(super) fn start(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        segment_bytes: u64,
        spares: Vec<PathBuf>,
    ) -> io::Result<Self> {
        let pool = Arc::new(Pool {
            disk,
            dir,
            segment_bytes,
            spares: Mutex::new(spares),
            preparing: AtomicBool::new(false),
            names: AtomicU64::new(0),
            chores: Mutex::default(),
            overdue: Mutex::default(),
        });

        let signal = Arc::<Signal>::default();
        let worked = pool.clone();
        let worker = Worker::start("wal-files", signal.clone(), move |cause| worked.step(cause))?;
        Ok(Self {
            pool,
            signal,
            _worker: worker,
        })
    }

    /// A file of at least `size` bytes under a temporary name, which [`Files::publish`] changes to
    /// the final one.
    pub(super) fn take(&self, size: u64) -> io::Result<(PathBuf, Arc<dyn File>, u64)> {
        let pool = &self.pool;
        if size <= pool.segment_bytes {
            let spare = pool.spares.lock().pop();
            if let Some(path) = spare {
                let file = pool.disk.open(&path)?;
                if file.size()? == pool.segment_bytes {
                    return Ok((path, file, pool.segment_bytes));
                }
                // A spare of another size is left from a run with other options.
                pool.disk.remove(&path)?;
            }
        }

        let size = size.max(pool.segment_bytes);
        let path = pool.unused_name(UNFINISHED);
        let file = pool.disk.create(&path, size)?;
        Ok((path, file, size))
    }

    /// A file for the first segment of a log.
    pub(super) fn take_first(&self) -> io::Result<(PathBuf, Arc<dyn File>, u64)> {
        let size = FIRST_SEGMENT_BYTES.min(self.pool.segment_bytes);
        let path = self.pool.unused_name(UNFINISHED);
        let file = self.pool.disk.create(&path, size)?;
        fill(&*file, size)?;
        Ok((path, file, size))
    }

    /// Durably renames a file to its segment's name. Its header must already be durable.
    pub(super) fn publish(&self, taken: &Path, sequence: u64) -> io::Result<()> {
        self.pool
            .disk
            .rename(taken, &segment_path(&self.pool.dir, sequence))?;
        if planted!(SegmentNameNotSynced) {
            Ok(())
        } else {
            self.pool.disk.sync_dir(&self.pool.dir)
        }
    }

    /// Starts preparing a spare unless one is ready.
    pub(super) fn prepare(&self) {
        let pool = &self.pool;
        if pool.spares.lock().is_empty() && !pool.preparing.swap(true, Ordering::Relaxed) {
            self.send(Chore::Prepare);
        }
    }

    /// Recycles or removes the oldest segment.
    pub(super) fn retire(&self, sequence: u64, file: Arc<dyn File>) {
        self.send(Chore::Retire {
            path: segment_path(&self.pool.dir, sequence),
            file,
        });
    }

    fn send(&self, chore: Chore) {
        self.pool.chores.lock().push_back(chore);
        self.signal.wake();
    }
}

/// Fills a new file with zeros. Syncs regularly, because the log's own syncs may have to wait for
/// these writes.
fn fill(file: &dyn File, size: u64) -> io::Result<()> {
    let zeros = [0; FILL_BYTES];
    let mut offset = 0;
    while offset < size {
        let piece = (size - offset).min(FILL_BYTES as u64);
        file.write_at(&zeros[..piece as usize], offset)?;
        offset += piece;
        if offset.is_multiple_of(FILL_SYNC_BYTES) || offset == size {
            file.sync()?;
        }
    }
    Ok(())
}

impl Pool {
    fn step(&self, cause: Cause) -> Next {
        let Some(chore) = self.chores.lock().pop_front() else {
            return if cause == Cause::Stop {
                Next::Exit
            } else {
                Next::Wait(None)
            };
        };

        if let Err(error) = self.run(chore) {
            // Not fatal: the log creates its next segment itself, or keeps an old one longer.
            tracing::warn!(%error, "cannot prepare or remove a log segment");
        }
        Next::Step
    }

    fn run(&self, chore: Chore) -> io::Result<()> {
        match chore {
            Chore::Prepare => {
                let made = self.prepare();
                self.preparing.store(false, Ordering::Relaxed);
                made
            }
            Chore::Retire { path, file } => {
                let retired = self
                    .remove_overdue()
                    .and_then(|()| self.retire(&path, file));
                if planted!(SegmentLeftBehind) {
                    return retired;
                }
                retired.inspect_err(|_| self.overdue.lock().push_back(path))
            }
        }
    }

    /// Skipping one would leave a gap, which recovery takes for lost data.
    fn remove_overdue(&self) -> io::Result<()> {
        let mut overdue = self.overdue.lock();
        while let Some(path) = overdue.front() {
            match self.disk.remove(path) {
                // `NotFound`: only the sync of the directory had failed.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => self.disk.sync_dir(&self.dir)?,
            }
            overdue.pop_front();
        }
        Ok(())
    }

    fn prepare(&self) -> io::Result<()> {
        let path = self.unused_name(UNFINISHED);
        let file = self.disk.create(&path, self.segment_bytes)?;
        match fill(&*file, self.segment_bytes) {
            Ok(()) => self.add_spare(&path),
            Err(error) => {
                self.disk.remove(&path)?;
                Err(error)
            }
        }
    }

    fn retire(&self, path: &Path, file: Arc<dyn File>) -> io::Result<()> {
        // A file that a reader still holds must not be overwritten.
        let reusable = Arc::strong_count(&file) == 1 && file.size()? == self.segment_bytes;
        if reusable && self.spares.lock().len() < SPARES_MAX {
            self.add_spare(path)
        } else {
            self.disk.remove(path)?;
            self.disk.sync_dir(&self.dir)
        }
    }

    fn add_spare(&self, from: &Path) -> io::Result<()> {
        let path = self.unused_name(SPARE);
        self.disk.rename(from, &path)?;
        self.disk.sync_dir(&self.dir)?;
        self.spares.lock().push(path);
        Ok(())
    }

    fn unused_name(&self, suffix: &str) -> PathBuf {
        loop {
            let number = self.names.fetch_add(1, Ordering::Relaxed);
            let path = self.dir.join(format!("{number}{suffix}"));
            if self.disk.open(&path).is_err() {
                return path;
            }
        }
    }
}
