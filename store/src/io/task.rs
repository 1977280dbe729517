//! Tasks: tokio's, or the simulator's in a simulation.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
#[cfg(not(test))]
pub(crate) use futures::stream::FuturesUnordered;
use tokio::runtime::Handle;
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

/// Spawns on the runtime where it was made, whichever thread calls. Otherwise a request could leave
/// a peer's connection, and with it the heartbeats, on a thread that clients keep busy.
#[derive(Clone)]
pub(crate) struct Spawner(Option<Handle>);

impl Spawner {
    pub(crate) fn current() -> Self {
        // A simulation needs no runtime.
        Self(Handle::try_current().ok())
    }

    pub(crate) fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let _context = self.0.as_ref().map(Handle::enter);
        spawn(task)
    }

    /// Runs `work` in its caller, and in a task of its own if the caller stops waiting for it.
    pub(crate) fn finish<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = T> {
        Finishing {
            spawner: self,
            work: Some(work.boxed()),
        }
    }
}

struct Finishing<'a, T: Send + 'static> {
    spawner: &'a Spawner,
    work: Option<BoxFuture<'static, T>>,
}

impl<T: Send + 'static> Future for Finishing<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Taken, so that work which has panicked is not polled again.
        let mut work = self.work.take().expect("it is not polled after its end");
        let polled = work.poll_unpin(context);
        if polled.is_pending() {
            self.work = Some(work);
        }
        polled
    }
}

impl<T: Send + 'static> Drop for Finishing<'_, T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            self.spawner.spawn(work);
        }
    }
}

/// Tasks on the store's thread that a shutdown waits for.
#[derive(Clone)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    spawner: Spawner,
}

impl Tasks {
    pub(crate) fn on_this_thread() -> Self {
        Self {
            tracker: TaskTracker::new(),
            spawner: Spawner::current(),
        }
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawner.spawn(self.tracker.track_future(task));
    }

    /// Returns the spawner for tasks that a shutdown does not wait for.
    pub(crate) fn spawner(&self) -> &Spawner {
        &self.spawner
    }

    pub(crate) fn close(&self) {
        self.tracker.close();
    }

    /// Waits until it is closed and all tasks have ended.
    pub(crate) async fn wait(&self) {
        self.tracker.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn a_task_from_another_thread_runs_on_the_stores() {
        let tasks = Tasks::on_this_thread();
        let (sender, ran_on) = tokio::sync::oneshot::channel();

        thread::spawn(move || tasks.spawn(async { sender.send(thread::current().id()).unwrap() }));
        assert_eq!(ran_on.await, Ok(thread::current().id()));
    }
}
