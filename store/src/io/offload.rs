//! Moves long work off the store's thread, which also sends and answers Raft's heartbeats.
//!
//! Small requests stay there, because waking another thread costs more than they do. `mvcc::cost`
//! tells them apart.

use std::any::Any;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

use crate::limits::OFFLOADED_RUNNING;

/// More threads would take the cores from the store's own.
static RUNNING: Semaphore = Semaphore::const_new(OFFLOADED_RUNNING);

#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Runs each poll of `future` on a blocking thread. It holds no thread while it waits, so it may
/// await anything, also other offloaded work. Tasks that it spawns run on the caller's runtime.
pub(crate) async fn offload<F>(future: F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    #[cfg(test)]
    if crate::simulation::is_running() {
        blocking(|| ()).await;
        return future.await;
    }

    // In a task of its own: the caller may not be polled for long, as with a slow client, and would
    // keep its permit.
    let task = tokio::spawn(poll_elsewhere(future.map(erase).boxed()));
    restore(joined(AbortOnDropHandle::new(task).await).await)
}

async fn poll_elsewhere(mut future: BoxFuture<'static, Erased>) -> Erased {
    let woken = Arc::new(Woken::default());
    loop {
        // The permit covers one poll, so a future that waits holds none.
        let permit = RUNNING
            .acquire()
            .await
            .expect("the semaphore is never closed");
        let waker = Waker::from(woken.clone());
        let polled = blocking(move || {
            let _running = permit;
            match future.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(output) => Ok(output),
                Poll::Pending => Err(future),
            }
        });

        match polled.await {
            Ok(output) => return output,
            Err(pending) => future = pending,
        }
        woken.0.notified().await;
    }
}

/// [`offload`] if the work `is_heavy`.
pub(crate) async fn offload_if<F>(is_heavy: bool, future: F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    if is_heavy {
        offload(future).await
    } else {
        future.await
    }
}

/// Runs `work` on a blocking thread at once, without queueing behind offloaded requests. Its panic
/// is the caller's.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    #[cfg(test)]
    if crate::simulation::is_running() {
        return crate::simulation::task::blocking(work).await;
    }
    let work: Box<dyn FnOnce() -> Erased + Send> = Box::new(|| erase(work()));
    restore(joined(tokio::task::spawn_blocking(work).await).await)
}

/// The output of any task. tokio compiles its harness anew for each type.
type Erased = Box<dyn Any + Send>;

fn erase<T: Send + 'static>(output: T) -> Erased {
    Box::new(output)
}

fn restore<T: 'static>(output: Erased) -> T {
    *output.downcast().expect("a task returns its own output")
}

async fn joined(ended: Result<Erased, JoinError>) -> Erased {
    match ended.map_err(JoinError::try_into_panic) {
        Ok(output) => output,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops the caller next.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Drops a value with very many allocations or files on a thread of its own.
pub(crate) fn discard(value: impl Send + 'static) {
    #[cfg(test)]
    if crate::simulation::is_running() {
        return drop(value);
    }

    // If no thread can start, the value is dropped here.
    let _ = std::thread::Builder::new()
        .name("discard".to_owned())
        .spawn(move || drop(value));
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn work_before_and_after_an_await_runs_on_another_thread() {
        let threads = offload(async {
            let before = thread::current().id();
            tokio::spawn(async {}).await.unwrap();
            [before, thread::current().id()]
        });
        assert!(!threads.await.contains(&thread::current().id()));
    }

    #[tokio::test]
    async fn callers_that_are_no_longer_polled_hold_up_nobody() {
        let mut neglected: Vec<_> = (0..4 * OFFLOADED_RUNNING)
            .map(|_| Box::pin(offload(async {})))
            .collect();
        for caller in &mut neglected {
            assert!(futures::poll!(caller).is_pending());
        }
        assert_eq!(
            crate::member::testing::within(offload(async { 7 })).await,
            7
        );
    }

    #[tokio::test]
    async fn work_that_waits_for_other_offloaded_work_holds_no_thread() {
        let nested =
            (0..4 * OFFLOADED_RUNNING).map(|number| offload(offload(async move { number })));
        assert!(
            futures::future::join_all(nested)
                .await
                .into_iter()
                .eq(0..4 * OFFLOADED_RUNNING)
        );
    }
}
