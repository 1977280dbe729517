//! Physical compaction: deletes records below the compaction floor, which no read can see any more.
//!
//! It runs in the background, locking the index for a few leaves at a time. It can be interrupted
//! at any point: after a crash, the pass starts again from the beginning. Members compact at their
//! own pace, outside of apply. That is safe because records are deleted only after the floor that
//! allows it was committed, and writes are flushed in order.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::core::Core;
use super::watermark;
use crate::engine::{Batch, Family};
use crate::io::clock::{Clock, Stopwatch, SystemClock, unix_seconds};
use crate::io::worker::{Cause, Next, Signal, Worker};
use crate::limits;
use crate::maintenance::CompactionPace;

pub(crate) struct Compactor {
    core: Arc<Core>,
    /// Held during a step and while the contents are replaced.
    pass: Mutex<Pass>,
    /// The floor up to which physical compaction has finished.
    pruned: tokio::sync::watch::Sender<i64>,
    signal: Arc<Signal>,
    /// The size of all records that finished passes have removed since the start.
    removed_bytes: AtomicU64,
}

/// One pass over the index, for one floor.
struct Pass {
    floor: i64,
    /// The key to continue at; `None` between passes.
    next: Option<Box<[u8]>>,
    removed: usize,
    removed_bytes: u64,
    /// The value of `removed` at the last pause.
    rested_at: usize,
    /// Measures the duration of the pass.
    clock: SystemClock,
}

impl Pass {
    fn at(floor: i64, next: Option<Box<[u8]>>) -> Self {
        Self {
            floor,
            next,
            removed: 0,
            removed_bytes: 0,
            rested_at: 0,
            clock: SystemClock::default(),
        }
    }
}

impl Compactor {
    pub(crate) fn new(core: Arc<Core>, pruned: i64) -> Self {
        Self {
            core,
            pass: Mutex::new(Pass::at(pruned, None)),
            pruned: tokio::sync::watch::Sender::new(pruned),
            signal: Arc::default(),
            removed_bytes: AtomicU64::new(0),
        }
    }

    /// Subscribes to the floor up to which physical compaction has finished.
    pub(crate) fn pruned(&self) -> tokio::sync::watch::Receiver<i64> {
        self.pruned.subscribe()
    }

    pub(crate) fn removed_bytes(&self) -> u64 {
        self.removed_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn wake(&self) {
        self.signal.wake();
    }

    pub(crate) fn start(self: Arc<Self>, pace: CompactionPace) -> io::Result<Worker> {
        Worker::start("compactor", self.signal.clone(), move |cause| match cause {
            Cause::Stop => Next::Exit,
            _ if self.step() => self.rest(pace),
            _ => Next::Wait(None),
        })
    }

    /// Pauses after each batch.
    fn rest(&self, pace: CompactionPace) -> Next {
        let mut pass = self.pass.lock();
        if pass.next.is_none() || pass.removed - pass.rested_at < pace.batch.max(1) {
            return Next::Step;
        }
        pass.rested_at = pass.removed;
        Next::Wait(Some(pace.pause))
    }

    /// Prunes one slice; returns false when there is nothing left to do.
    pub(crate) fn step(&self) -> bool {
        let mut pass = self.pass.lock();
        if pass.next.is_none() {
            let floor = self.core.index.read().floor();
            if floor <= pass.floor {
                return false;
            }
            *pass = Pass::at(floor, Some(Box::default()));
        }

        let metrics = &self.core.metrics.compaction;
        let mut removed = Vec::new();
        let mut watch;
        {
            let mut index = self.core.index.write();
            watch = Stopwatch::start();
            for _ in 0..limits::PRUNE_SLICE_LEAVES {
                let Some(from) = pass.next.take() else { break };
                pass.next = index.prune_slice(&from, pass.floor, &mut removed);
            }
        }
        metrics.index_pause_ms.observe(milliseconds(watch.lap()));

        // The index no longer leads to these records, so they are deleted without its lock.
        let engine = self.core.engine();
        let mut batch = Batch::default();
        for past in &removed {
            batch.delete(Family::Records, &past.stamp.to_bytes());
            pass.removed_bytes += u64::from(past.size());
        }
        pass.removed += removed.len();
        let done = pass.next.is_none();
        // In the same batch as the last deletions, so that it is never durable before them.
        if done {
            watermark::put_pruned(&mut batch, pass.floor);
        }
        engine.write_or_exit(batch);

        metrics.pause_ms.observe(milliseconds(watch.lap()));
        metrics.records.inc_by(removed.len() as u64);
        if done {
            self.finish(&pass);
        }
        true
    }

    fn finish(&self, pass: &Pass) {
        let took = pass.clock.now();
        let metrics = &self.core.metrics.compaction;
        metrics.total_ms.observe(milliseconds(took));
        metrics
            .last_unix_s
            .set(i64::try_from(unix_seconds()).unwrap_or(i64::MAX));
        self.removed_bytes
            .fetch_add(pass.removed_bytes, Ordering::Relaxed);
        self.pruned.send_replace(pass.floor);

        tracing::info!(
            compact_revision = pass.floor,
            removed = pass.removed,
            took_ms = took.as_millis(),
            "finished scheduled compaction"
        );
    }

    /// Runs `replace`, which replaces the contents, between two slices, and starts over.
    pub(crate) fn replace(&self, pruned: i64, replace: impl FnOnce()) {
        let mut pass = self.pass.lock();
        replace();
        *pass = Pass::at(pruned, None);
        self.pruned.send_replace(pruned);
        drop(pass);
        self.wake();
    }
}

fn milliseconds(took: Duration) -> f64 {
    took.as_secs_f64() * 1e3
}
