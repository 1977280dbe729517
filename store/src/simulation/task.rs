//! Tasks, blocking work and workers: simulated in a simulation, and tokio's in other tests.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{AbortHandle, abortable};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::executor::{Process, between, current, disk, is_running, millis, one_in};
use super::time::{reach, sleep, timeout};
use crate::io::essential;
use crate::io::worker::{Cause, Next, Signal};

pub enum JoinHandle<T> {
    Real(tokio::task::JoinHandle<T>),
    Simulated(oneshot::Receiver<T>, AbortHandle),
}

#[derive(Debug, thiserror::Error)]
#[error("the task did not complete")]
pub struct JoinError {
    is_panic: bool,
}

impl JoinError {
    pub(crate) fn is_panic(&self) -> bool {
        self.is_panic
    }
}

impl<T> JoinHandle<T> {
    pub(crate) fn abort(&self) {
        match self {
            Self::Real(task) => task.abort(),
            Self::Simulated(_, task) => task.abort(),
        }
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Real(task) => task.poll_unpin(context).map_err(|error| JoinError {
                is_panic: error.is_panic(),
            }),
            Self::Simulated(output, _) => output
                .poll_unpin(context)
                .map_err(|_| JoinError { is_panic: false }),
        }
    }
}

pub(crate) fn spawn<F: Future<Output: Send> + Send + 'static>(future: F) -> JoinHandle<F::Output> {
    if is_running() {
        spawn_local(future)
    } else {
        JoinHandle::Real(tokio::spawn(future))
    }
}

pub(super) fn spawn_local<F: Future + 'static>(future: F) -> JoinHandle<F::Output> {
    spawn_in(&current(), future)
}

pub(super) fn spawn_in<F: Future + 'static>(
    process: &Rc<Process>,
    future: F,
) -> JoinHandle<F::Output> {
    let (sender, output) = oneshot::channel();
    let (future, abort) = abortable(future.map(|output| drop(sender.send(output))));
    process.spawn(future.map(drop).boxed_local());
    JoinHandle::Simulated(output, abort)
}

/// Waits for a thread, which takes long now and then.
async fn scheduled() {
    let micros = std::time::Duration::from_micros;
    sleep(if one_in(200) {
        millis(1, 30)
    } else {
        between(micros(5), micros(100))
    })
    .await;
}

/// As with a thread, the work goes on if its caller is dropped.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let thread = spawn(async {
        scheduled().await;
        let before = disk().busy_until();
        let output = work();
        await_disk(before).await;
        output
    });
    thread.await.expect("a caller dies with its thread")
}

/// Waits for the operations that were issued since the disk was busy until `before`.
async fn await_disk(before: std::time::Duration) {
    let after = disk().busy_until();
    if after > before {
        reach(after).await;
    }
}

/// Returns what stops the worker.
pub(crate) fn start_worker(
    name: &'static str,
    signal: Arc<Signal>,
    step: impl FnMut(Cause) -> Next + Send + 'static,
) -> Box<dyn FnOnce() + Send + Sync> {
    let step = Arc::new(Mutex::new(step));
    let weak = Arc::downgrade(&step);
    let thread = spawn(essential::task(name, async move {
        let mut cause = Cause::Work;
        loop {
            let before = disk().busy_until();
            let Some(next) = weak.upgrade().map(|step| step.lock()(cause)) else {
                return;
            };
            await_disk(before).await;

            cause = Cause::Work;
            match next {
                Next::Step => continue,
                Next::Wait(None) => signal.simulated.notified().await,
                Next::Wait(Some(longest)) => {
                    cause = timeout(longest, signal.simulated.notified())
                        .await
                        .map_or(Cause::Timeout, |()| cause);
                }
                Next::Exit => return,
            }
            scheduled().await;
        }
    }));

    Box::new(move || {
        thread.abort();
        // The remaining steps run here, in place of joining a thread. A killed process gets none.
        while !current().is_dead() && step.lock()(Cause::Stop) != Next::Exit {}
    })
}

/// Polls its futures in the order of their arrival. The real one follows the order of their
/// wake-ups, which tokio's watch channels draw at random, so a seed would not replay.
pub(crate) struct FuturesUnordered<F>(Vec<F>);

impl<F> Default for FuturesUnordered<F> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<F> FuturesUnordered<F> {
    pub(crate) fn push(&mut self, future: F) {
        self.0.push(future);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<F: Future + Unpin> futures::Stream for FuturesUnordered<F> {
    type Item = F::Output;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<F::Output>> {
        if self.is_empty() {
            return Poll::Ready(None);
        }

        for index in 0..self.len() {
            if let Poll::Ready(output) = Pin::new(&mut self.0[index]).poll(context) {
                drop(self.0.remove(index));
                return Poll::Ready(Some(output));
            }
        }
        Poll::Pending
    }
}
