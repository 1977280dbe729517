//! Thin edges that several features share: directories, files, calls to plugins and facts about the
//! machine.

pub(crate) mod confined;
pub mod directory;
pub mod files;
pub(crate) mod grpc;
pub(crate) mod grpc_server;
pub mod id_map;
mod log_links;
pub(crate) mod machine;
pub mod removal;

/// Runs blocking disk I/O on its own thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|error| Err(error.to_string()))
}
