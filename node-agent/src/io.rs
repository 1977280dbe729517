//! Thin edges that several features share: directories, files, calls to plugins and facts about the
//! machine.
//!
//! The agent has two async workers, so a call that waits for a disk, a device or a server goes to
//! the blocking pool, through [`spawn_blocking`] or a wrapper of it. Calls that the kernel answers
//! from memory may stay on a worker: those on `/proc`, on cgroups and in the run directory, and
//! `statvfs` of the data directory.

pub(crate) mod clock;
pub(crate) mod confined;
pub mod directory;
pub mod file_system;
pub mod files;
pub(crate) mod grpc;
pub(crate) mod grpc_server;
pub mod id_map;
mod log_links;
pub(crate) mod machine;
pub(crate) mod noswap;
pub mod removal;
pub(crate) mod start_records;
pub(crate) mod walk;

use std::any::Any;
use std::io;
use std::path::Path;

use futures::TryFutureExt as _;
use tokio::task::JoinError;

/// tokio's `spawn_blocking`, with one type of task for all callers: it compiles its harness anew for
/// each. The work starts at once, and goes on if the future is dropped.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Unpin {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    tokio::task::spawn_blocking(work).map_ok(restore)
}

fn restore<T: 'static>(output: Box<dyn Any + Send>) -> T {
    *output
        .downcast()
        .expect("invariant: a task returns its own output")
}

/// Runs blocking disk I/O on its own thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(error.to_string()))
}

/// Runs `work` for `path` on the blocking pool. Once the work has started, it goes on even if the
/// future is dropped.
///
/// # Errors
/// If `work` panics, or the runtime shuts down before it starts.
pub(crate) async fn blocking_at<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> T + Send + 'static,
) -> io::Result<T> {
    let path = path.to_owned();
    Ok(spawn_blocking(move || work(&path)).await?)
}

/// Puts the path before the message, and keeps the kind.
pub(crate) fn with_path(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
