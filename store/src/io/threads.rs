//! I/O threads, which take the clients' connections off the store's thread.
//!
//! Each has a single-threaded runtime, and keeps a connection with all its calls. With work
//! stealing, those calls would contend for h2's lock, and each response would need its own `send`.

use std::sync::Arc;
use std::{io, thread};

use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{essential, wakeups};
use crate::limits::IO_THREADS_DEFAULT_MAX;

/// The threads end with the last clone. The default has none.
#[derive(Clone, Default)]
pub struct IoThreads(Arc<[IoThread]>);

impl IoThreads {
    /// Starts `count` threads, or else as many as suit the cores that this process may use.
    ///
    /// # Errors
    /// When the process is out of threads or file descriptors.
    pub fn start(count: Option<usize>) -> io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let count = count.unwrap_or(default_count(cores));

        let threads: io::Result<_> = (0..count).map(IoThread::start).collect();
        threads.map(Self)
    }

    /// The thread with the fewest connections.
    pub(crate) fn least_loaded(&self) -> Option<&IoThread> {
        self.0.iter().min_by_key(|thread| thread.connections.len())
    }
}

fn default_count(cores: usize) -> usize {
    match cores {
        // The log's thread and RocksDB use the second core.
        ..=2 => 0,
        _ => (cores - 1).min(IO_THREADS_DEFAULT_MAX),
    }
}

pub(crate) struct IoThread {
    runtime: Handle,
    connections: TaskTracker,
    stop: CancellationToken,
}

impl IoThread {
    fn start(number: usize) -> io::Result<Self> {
        let (started, starting) = std::sync::mpsc::channel();
        let stop = CancellationToken::new();
        let stopped = stop.clone();

        // The runtime is built there, because the caller's task could not drop it after a failure.
        let run = move || {
            let runtime = match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return started.send(Err(error)),
            };
            started.send(Ok(runtime.handle().clone()))?;

            runtime.block_on(stopped.run_until_cancelled(wakeups::deliver()));
            Ok(())
        };
        thread::Builder::new()
            .name(format!("io-{number}"))
            .spawn(essential::thread("client I/O", run))?;

        Ok(Self {
            runtime: starting.recv().map_err(io::Error::other)??,
            connections: TaskTracker::new(),
            stop,
        })
    }

    /// Moves a socket to this thread's epoll instance.
    pub(crate) fn adopt_tcp(&self, stream: TcpStream) -> io::Result<TcpStream> {
        let _context = self.runtime.enter();
        TcpStream::from_std(stream.into_std()?)
    }

    pub(crate) fn adopt_unix(&self, stream: UnixStream) -> io::Result<UnixStream> {
        let _context = self.runtime.enter();
        UnixStream::from_std(stream.into_std()?)
    }

    pub(crate) fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.connections.spawn_on(connection, &self.runtime);
    }
}

impl Drop for IoThread {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_keeps_a_core_and_small_machines_get_no_thread() {
        assert_eq!([1, 2, 3, 4, 96].map(default_count), [0, 0, 2, 3, 8]);
    }
}
