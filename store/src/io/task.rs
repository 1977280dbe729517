//! Tasks: tokio's, or the simulator's in a simulation.

use futures::FutureExt as _;
#[cfg(not(test))]
pub(crate) use futures::stream::FuturesUnordered;
#[cfg(not(test))]
use tokio::task as runtime;
use tokio_util::task::TaskTracker;

pub(crate) use self::runtime::{JoinError, JoinHandle};
#[cfg(test)]
use crate::simulation::task as runtime;
#[cfg(test)]
pub(crate) use crate::simulation::task::FuturesUnordered;

/// Boxes the task, because tokio compiles its harness anew for each type of future.
pub(crate) fn spawn<F: Future<Output: Send> + Send + 'static>(task: F) -> JoinHandle<F::Output> {
    runtime::spawn(task.boxed())
}

/// Tasks that a shutdown waits for.
#[derive(Clone, Default)]
pub(crate) struct Tasks(TaskTracker);

impl Tasks {
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        spawn(self.0.track_future(task));
    }

    pub(crate) fn close(&self) {
        self.0.close();
    }

    /// Waits until it is closed and all tasks have ended.
    pub(crate) async fn wait(&self) {
        self.0.wait().await;
    }
}
