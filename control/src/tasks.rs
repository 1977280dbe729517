//! The background tasks of a control plane. None of them dies unnoticed.
//!
//! A server that has lost its scheduler or a watch cache would stay leader and look healthy. So the
//! first task that ends early is reported through [`Tasks::failed`], and the program exits. What a
//! single object can cause must therefore not end a task, or it would do so at every start: such
//! work runs in [`kontiki_informers::panics::contained`].

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_informers::panics::contained_async;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Why a control plane cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TaskFailure {
    #[error("the task {0:?} has panicked")]
    Panicked(&'static str),
    #[error("the task {0:?} has ended")]
    Ended(&'static str),
}

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    failure: watch::Sender<Option<TaskFailure>>,
    pub shutdown: CancellationToken,
}

impl Tasks {
    /// Starts a task that has to run until the shutdown.
    pub(crate) fn spawn_essential(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let tasks = self.clone();
        self.spawn(name, async move {
            task.await;
            if !tasks.shutdown.is_cancelled() {
                tasks.fail(TaskFailure::Ended(name));
            }
        });
    }

    /// Starts a task that may finish, but not panic.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed(name, task.boxed());
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let tasks = self.clone();
        self.tracker.spawn(async move {
            if contained_async(task).await.is_none() {
                tasks.fail(TaskFailure::Panicked(name));
            }
        });
    }

    fn fail(&self, failure: TaskFailure) {
        tracing::error!(%failure, "the control plane cannot go on");
        self.failure.send_modify(|first| {
            first.get_or_insert(failure);
        });
    }

    /// Waits for the first failure.
    pub(crate) async fn failed(&self) -> TaskFailure {
        let mut failures = self.failure.subscribe();
        let first = failures
            .wait_for(Option::is_some)
            .await
            .expect("the sender is ours");
        first.clone().expect("waited for")
    }

    /// Tells all tasks to end, and waits until they have.
    pub(crate) async fn stop(&self) {
        self.shutdown.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_essential_task_that_ends_is_a_failure() {
        let tasks = Tasks::default();
        tasks.spawn("once", async {});
        tasks.spawn_essential("always", async {});
        assert_eq!(tasks.failed().await, TaskFailure::Ended("always"));
    }

    #[tokio::test]
    async fn any_task_that_panics_is_a_failure() {
        let tasks = Tasks::default();
        tasks.spawn("once", async { panic!("a bug") });
        assert_eq!(tasks.failed().await, TaskFailure::Panicked("once"));
    }

    #[tokio::test]
    async fn a_shutdown_is_no_failure() {
        let tasks = Tasks::default();
        tasks.spawn_essential("always", tasks.shutdown.clone().cancelled_owned());
        tasks.stop().await;
        assert_eq!(tasks.failed().now_or_never(), None);
    }
}
