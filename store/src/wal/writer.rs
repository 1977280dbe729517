//! The log's thread: builds a frame from the queue, writes and syncs it, reports completion, and
//! rotates full segments.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::files::Files;
use super::{Done, Job, Shared, WalOptions};
use crate::io::clock::Stopwatch;
use crate::io::disk::File;
use crate::io::disk_full::exit_if_full;
use crate::io::time::Instant;
use crate::io::worker::{Cause, Next, Worker};
use crate::limits::{LOG_FRAME_BYTES_MAX, LOG_MARK_PAUSE, LOG_MARK_PAUSE_MAX};
use crate::wal_format::frame::FrameBuilder;
use crate::wal_format::recovery::position;
use crate::wal_format::segment::{SEGMENT_HEADER, SegmentHeader};
use crate::wal_format::{EntryId, Offset, Record};

/// The segment being written.
pub(super) struct Active {
    pub(super) file: Arc<dyn File>,
    pub(super) sequence: u64,
    pub(super) nonce: u64,
    pub(super) size: u64,
    pub(super) end: u64,
    /// The highest index of any entry ever written to it.
    pub(super) last_index: Option<u64>,
}

/// A full segment.
pub(super) struct Closed {
    pub(super) sequence: u64,
    pub(super) last_index: Option<u64>,
}

/// The state that each segment header repeats, so that older segments can be deleted.
#[derive(Clone, Default)]
struct Carried {
    vote: Bytes,
    purged: Option<EntryId>,
}

/// Where an entry lies in its frame.
struct Placed {
    id: EntryId,
    offset: usize,
    length: usize,
}

pub(super) struct Writer {
    shared: Arc<Shared>,
    options: WalOptions,
    files: Files,
    active: Active,
    closed: VecDeque<Closed>,
    /// The carried state as of the last written frame.
    written: Carried,
    /// The carried state as of the frame being built.
    pending: Carried,
    /// The last commit index written.
    marked: Option<EntryId>,
    /// The idle time after which the commit index is written.
    pause: Duration,
    /// The synced end of the active segment.
    synced: u64,
    /// The state of the nonce generator, seeded randomly.
    nonces: u64,
    builder: FrameBuilder,
    /// The entries of the frame being built.
    placed: Vec<Placed>,
    done: Vec<Done>,
}

impl Writer {
    /// Starts the thread, and creates the first segment of a new log.
    pub(super) fn start(
        shared: Arc<Shared>,
        options: WalOptions,
        files: Files,
        active: Option<Active>,
        closed: VecDeque<Closed>,
        nonce_seed: u64,
    ) -> io::Result<Worker> {
        let tail = shared.tail.lock();
        let written = Carried {
            vote: tail.vote(),
            purged: tail.purged(),
        };
        let marked = tail.committed();
        drop(tail);

        let mut nonces = nonce_seed;
        let active = match active {
            Some(active) => active,
            None => {
                let header = SegmentHeader {
                    owner: options.owner,
                    sequence: 1,
                    nonce: next_nonce(&mut nonces),
                    previous_end: Offset::default(),
                    purged: None,
                    vote: Bytes::new(),
                };
                create(files.take_first()?, &files, &options, &header)?
            }
        };
        shared
            .segments
            .lock()
            .insert(active.sequence as u32, active.file.clone());
        let signal = shared.signal.clone();

        let mut writer = Self {
            shared,
            options,
            files,
            // Opening the log has synced it.
            synced: active.end,
            active,
            closed,
            pending: written.clone(),
            written,
            marked,
            pause: LOG_MARK_PAUSE,
            nonces,
            builder: FrameBuilder::default(),
            placed: Vec::new(),
            done: Vec::new(),
        };
        Worker::start("wal", signal, move |cause| writer.timed_step(cause))
    }

    #[allow(clippy::disallowed_methods)]
    fn timed_step(&mut self, cause: Cause) -> Next {
        *self.shared.busy_since.lock() = Some(Instant::now());
        let next = self.step(cause);

        // A write is under way until the next step reports it.
        if next != Next::Step {
            *self.shared.busy_since.lock() = None;
        }
        next
    }

    /// Reports what the last step has synced, and writes what was queued meanwhile.
    fn step(&mut self, cause: Cause) -> Next {
        assert!(
            self.builder.is_empty() && self.placed.is_empty(),
            "a job is reported only after its records are written"
        );
        self.report();

        let jobs = std::mem::take(&mut *self.shared.queue.lock());
        if !jobs.is_empty() {
            for job in jobs {
                self.add(job);
            }
            if planted!(AcknowledgeBeforeSync) {
                self.report();
            }
            self.commit();
            self.pause = LOG_MARK_PAUSE;
            return Next::Step;
        }

        // Entries are committed only after their frame was written, so if no other frame follows
        // for a while, the commit index is written in a frame of its own.
        match cause {
            Cause::Work => {}
            Cause::Timeout => {
                self.mark();
                self.pause = (2 * self.pause).min(LOG_MARK_PAUSE_MAX);
            }
            Cause::Stop => {
                self.mark();
                return Next::Exit;
            }
        }
        Next::Wait((!self.is_marked()).then_some(self.pause))
    }

    /// Reports the finished jobs, the newest first. Raft tracks only the highest completed index,
    /// so the older reports cost next to nothing.
    fn report(&mut self) {
        while let Some(done) = self.done.pop() {
            done();
        }
    }

    /// Whether the files record that the whole log is committed.
    fn is_marked(&self) -> bool {
        let tail = self.shared.tail.lock();
        self.marked == tail.last() || tail.last() == tail.purged()
    }

    /// Writes the commit index if it has advanced.
    fn mark(&mut self) {
        if self.add_commit() {
            self.write(false);
        }
    }

    /// Adds the commit index to the frame if it has advanced, and returns whether it has.
    fn add_commit(&mut self) -> bool {
        let committed = self.shared.tail.lock().committed();
        let advanced = committed > self.marked;
        if advanced && let Some(id) = committed {
            self.builder.push(&Record::Commit(id));
            self.marked = committed;
        }
        advanced
    }

    fn add(&mut self, job: Job) {
        match job {
            Job::Append { entries, done } => {
                for entry in entries {
                    let id = entry.id;
                    let (offset, length) = self.builder.push(&Record::Entry(entry));
                    self.placed.push(Placed { id, offset, length });
                    if self.builder.length() > LOG_FRAME_BYTES_MAX {
                        self.commit();
                    }
                }
                // A large append spans several frames, and completes only with the last one.
                self.done.push(done);
            }
            Job::Vote { vote, done } => {
                self.builder.push(&Record::Vote(vote.clone()));
                self.pending.vote = vote;
                self.done.push(done);
            }
            Job::Truncate { .. } if planted!(TruncationNotLogged) => {}
            Job::Truncate { from } => {
                self.builder.push(&Record::Truncate { from });
            }
            Job::Purge { id } => {
                self.builder.push(&Record::Purge(id));
                self.pending.purged = self.pending.purged.max(Some(id));
            }
        }
    }

    /// Writes and syncs the frame.
    fn commit(&mut self) {
        if !self.builder.is_empty() {
            self.add_commit();
            self.write(self.options.fsync && !planted!(LogNotSynced));
            self.retire();
            // This is early enough for the spare to be ready when this segment is full.
            if self.active.end > self.active.size / 2 {
                self.files.prepare();
            }
        }
    }

    fn write(&mut self, sync: bool) {
        assert!(!self.builder.is_empty(), "a frame has at least one record");

        let length = self.builder.length() as u64;
        if self.active.end + length > self.active.size {
            self.rotate(length);
        }
        assert!(
            self.active.end + length <= self.active.size,
            "a frame ends within its segment"
        );

        self.write_frame(sync);
        self.publish_positions(length);
        if sync {
            self.synced = self.active.end;
        }
    }

    fn write_frame(&mut self, sync: bool) {
        let Active {
            file,
            sequence,
            nonce,
            end,
            ..
        } = &self.active;
        assert!(
            self.synced <= *end,
            "a frame declares only bytes before it durable"
        );

        // Without syncs nothing is durable, so recovery must never report lost data.
        let durable = if self.options.fsync {
            Offset {
                segment: *sequence,
                byte: self.synced,
            }
        } else {
            Offset::default()
        };
        let frame = self.builder.finish(*nonce, *end, durable);

        let metrics = &self.shared.metrics;
        let mut watch = Stopwatch::start();
        file.write_at(frame, *end)
            .unwrap_or_else(|error| die(&self.options, "write", &error));
        metrics.write.observe(watch.lap().as_secs_f64());
        metrics
            .written_bytes
            .add(i64::try_from(frame.len()).unwrap_or(i64::MAX));

        if sync {
            file.sync()
                .unwrap_or_else(|error| die(&self.options, "sync", &error));
            metrics.fsync.observe(watch.elapsed().as_secs_f64());
        }

        self.written = self.pending.clone();
    }

    fn publish_positions(&mut self, frame_length: u64) {
        let base = self.active.end as usize;
        let mut tail = self.shared.tail.lock();
        for Placed { id, offset, length } in self.placed.drain(..) {
            tail.written(id, position(self.active.sequence, base + offset, length));
            self.active.last_index = self.active.last_index.max(Some(id.index));
        }
        tail.evict();
        drop(tail);

        self.active.end += frame_length;
        self.builder.clear();
    }

    /// Switches to a new segment with room for a frame of `length`.
    fn rotate(&mut self, length: u64) {
        if self.options.fsync && self.synced < self.active.end {
            // The next header declares this segment fully synced.
            self.active
                .file
                .sync()
                .unwrap_or_else(|error| die(&self.options, "sync", &error));
        }

        let header = SegmentHeader {
            owner: self.options.owner,
            sequence: self.active.sequence + 1,
            nonce: next_nonce(&mut self.nonces),
            previous_end: Offset {
                segment: self.active.sequence,
                byte: self.active.end,
            },
            // Not `pending`: the frame being built follows this header, and may never be written.
            purged: self.written.purged,
            vote: self.written.vote.clone(),
        };
        let next = self
            .files
            .take(SEGMENT_HEADER as u64 + length)
            .and_then(|taken| create(taken, &self.files, &self.options, &header))
            .unwrap_or_else(|error| die(&self.options, "new segment", &error));

        self.shared
            .segments
            .lock()
            .insert(next.sequence as u32, next.file.clone());
        self.synced = next.end;
        let full = std::mem::replace(&mut self.active, next);
        self.closed.push_back(Closed {
            sequence: full.sequence,
            last_index: full.last_index,
        });
    }

    /// Retires segments whose entries are all purged. The purge record is already durable.
    fn retire(&mut self) {
        let Some(purged) = self.written.purged else {
            return;
        };

        let is_purged =
            |closed: &mut Closed| closed.last_index.is_none_or(|last| last <= purged.index);
        while let Some(closed) = self.closed.pop_front_if(is_purged) {
            let file = self
                .shared
                .segments
                .lock()
                .remove(&(closed.sequence as u32))
                .expect("a closed segment is live");
            self.files.retire(closed.sequence, file);
        }
    }
}

/// Turns a prepared file into a segment.
fn create(
    (path, file, size): (PathBuf, Arc<dyn File>, u64),
    files: &Files,
    options: &WalOptions,
    header: &SegmentHeader,
) -> io::Result<Active> {
    file.write_at(&header.encode(), 0)?;
    if options.fsync {
        file.sync()?;
    }
    files.publish(&path, header.sequence)?;

    Ok(Active {
        file,
        sequence: header.sequence,
        nonce: header.nonce,
        size,
        end: SEGMENT_HEADER as u64,
        last_index: None,
    })
}

/// Advances the generator. Nonces must differ for each use of a file, but may be predictable.
fn next_nonce(state: &mut u64) -> u64 {
    *state = state
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    *state ^ (*state >> 29)
}

/// Ends the process. After a failed write or sync, the kernel may have dropped the data and cleared
/// the error. Continuing could acknowledge a write that is not on disk.
fn die(options: &WalOptions, what: &str, error: &io::Error) -> ! {
    exit_if_full(error, &options.dir, "the log");
    let dir = options.dir.display();
    crate::io::abort(&format!(
        "the log in {dir}: {what} failed: {error}; aborting, because the contents of the disk are unknown"
    ))
}
