//! Tasks: tokio's, or the simulator's in a simulation.

#[cfg(not(test))]
pub(crate) use tokio::task::{JoinError, JoinHandle, spawn};
use tokio_util::task::TaskTracker;

#[cfg(test)]
pub(crate) use crate::simulation::task::{JoinError, JoinHandle, spawn};

/// Tasks that a shutdown waits for.
#[derive(Default)]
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
