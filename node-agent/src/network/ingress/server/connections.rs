//! The open connections of a proxy, and the two ways to end them.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

#[derive(Clone, Default)]
pub(crate) struct Connections {
    /// Tracks a task for each connection. Once the tracker is closed, responses ask their clients
    /// to reconnect.
    pub tasks: TaskTracker,
    /// Closes each connection as soon as it has no request.
    pub draining: CancellationToken,
    /// Closes each connection at once, with its requests and WebSockets.
    pub(super) closing: CancellationToken,
}

impl Connections {
    /// Returns a group of connections that can be closed by itself, and also ends with the whole.
    pub(crate) fn part(&self) -> Self {
        Self {
            tasks: self.tasks.clone(),
            draining: self.draining.child_token(),
            closing: self.closing.child_token(),
        }
    }

    pub(crate) fn close(&self) {
        self.draining.cancel();
        self.closing.cancel();
    }
}
