//! Writes log lines on a separate thread.
//!
//! A write blocks while the disk stalls or nobody reads the pipe, and must not block heartbeats.
//! When the queue is full, lines are dropped, and their number is logged. (The non-blocking writer
//! of `tracing-appender` does not log what it drops, limits lines instead of bytes, and can be
//! flushed only by shutting it down, which rules out a last line before an abort.)

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_store::io::FATAL;
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

/// Maximum size of the queue in bytes.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// Longest time that the end of the process waits for lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The queue of this process' log.
static LOG: OnceLock<Queue> = OnceLock::new();

/// A log's queue of lines.
#[derive(Clone)]
pub struct Queue {
    sender: mpsc::Sender<Message>,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct Backlog {
    bytes: AtomicUsize,
    /// Lines that were dropped and not yet reported.
    dropped: AtomicU64,
}

enum Message {
    Line(Vec<u8>),
    Flush(mpsc::Sender<()>),
}

impl Queue {
    /// Starts this process' log, once.
    pub fn of(output: impl Write + Send + 'static) -> Result<Self> {
        let queue = Self::start(output, log_dropped)?;
        LOG.set(queue.clone())
            .ok()
            .context("logging is already set up")?;
        Ok(queue)
    }

    /// Calls `report` on the queue's thread with the number of dropped lines.
    fn start(
        mut output: impl Write + Send + 'static,
        report: impl Fn(u64) + Send + 'static,
    ) -> Result<Self> {
        let (sender, messages) = mpsc::channel();
        let backlog = Arc::new(Backlog::default());
        let shared = backlog.clone();

        let write = move || {
            for message in messages {
                match message {
                    Message::Line(line) => {
                        // A failing log must not stop the process.
                        let _ = output.write_all(&line);
                        shared.bytes.fetch_sub(line.len(), Ordering::Relaxed);
                        match shared.dropped.swap(0, Ordering::Relaxed) {
                            0 => {}
                            dropped => report(dropped),
                        }
                    }
                    // The caller may have timed out.
                    Message::Flush(done) => drop(done.send(())),
                }
            }
        };

        thread::Builder::new()
            .name("log".into())
            .spawn(write)
            .context("cannot start the log's thread")?;
        Ok(Self { sender, backlog })
    }

    fn push(&self, line: &[u8]) {
        let before = self.backlog.bytes.fetch_add(line.len(), Ordering::Relaxed);
        if before + line.len() > QUEUE_BYTES_MAX
            || self.sender.send(Message::Line(line.to_vec())).is_err()
        {
            self.backlog.bytes.fetch_sub(line.len(), Ordering::Relaxed);
            self.backlog.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until all queued lines are written, at most [`FLUSH_TIMEOUT`].
    fn flush(&self) {
        let (done, flushed) = mpsc::channel();
        if self.sender.send(Message::Flush(done)).is_ok() {
            let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

fn log_dropped(lines: u64) {
    tracing::warn!(lines, "dropped log lines: the output is too slow");
}

/// Queues the line of an event.
pub struct EventWriter {
    queue: Queue,
    /// Flush at once, since the process may abort after this event.
    is_last: bool,
}

impl MakeWriter<'_> for Queue {
    type Writer = EventWriter;

    fn make_writer(&self) -> EventWriter {
        EventWriter {
            queue: self.clone(),
            is_last: false,
        }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> EventWriter {
        EventWriter {
            queue: self.clone(),
            is_last: event.target() == FATAL,
        }
    }
}

impl Write for EventWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue.push(line);
        if self.is_last {
            self.queue.flush();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits until the last lines are written, at most [`FLUSH_TIMEOUT`]. Call this before the process
/// exits; a [`FATAL`] line does so itself.
pub fn flush() {
    if let Some(queue) = LOG.get() {
        queue.flush();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// An output that blocks while `open` is locked.
    #[derive(Clone)]
    struct Gate {
        open: Arc<Mutex<()>>,
        taken: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for Gate {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let _open = self.open.lock().unwrap();
            self.taken.lock().unwrap().extend_from_slice(line);
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn logging_never_blocks_and_dropped_lines_are_counted() {
        let gate = Gate {
            open: Arc::default(),
            taken: Arc::default(),
        };
        let dropped = Arc::new(AtomicU64::new(0));
        let counter = dropped.clone();
        let count = move |lines| {
            counter.fetch_add(lines, Ordering::Relaxed);
        };
        let queue = Queue::start(gate.clone(), count).unwrap();
        let line = |number: usize| format!("{number:01023}\n").into_bytes();
        let fit = QUEUE_BYTES_MAX / line(0).len();
        let closed = gate.open.lock().unwrap();
        // These return although the output is blocked; the last ten exceed the limit.
        for number in 0..fit + 10 {
            queue.push(&line(number));
        }
        drop(closed);
        queue.flush();
        let expected: Vec<u8> = (0..fit).flat_map(line).collect();
        assert!(
            *gate.taken.lock().unwrap() == expected,
            "lines are missing, changed or out of order"
        );
        assert_eq!(dropped.load(Ordering::Relaxed), 10);
        assert_eq!(queue.backlog.bytes.load(Ordering::Relaxed), 0);
    }
}
