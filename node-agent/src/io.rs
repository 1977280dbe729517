//! Thin edges that several features share: directories, files, calls to plugins and facts about the
//! machine.

pub(crate) mod clock;
pub(crate) mod confined;
pub mod directory;
pub mod files;
pub(crate) mod grpc;
pub(crate) mod grpc_server;
pub mod id_map;
mod log_links;
pub(crate) mod machine;
pub mod removal;
pub(crate) mod start_records;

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

/// Puts the path before the message, and keeps the kind.
pub(crate) fn with_path(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
