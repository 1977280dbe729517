//! Hands wakeups to an I/O thread in batches.
//!
//! The store's thread completes many calls at once. tokio would make a system call for each of
//! their tasks, and run each one's connection before the next task. Here, only the first wakeup of
//! a batch crosses threads, and responses on one connection share a `send`.

use std::cell::OnceCell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use pin_project_lite::pin_project;
use tokio::sync::Notify;

thread_local! {
    /// Only I/O threads have one.
    static QUEUE: OnceCell<Arc<Queue>> = const { OnceCell::new() };
}

#[derive(Default)]
struct Queue {
    tasks: Mutex<Vec<Arc<Task>>>,
    filled: Notify,
}

struct Task {
    waker: Waker,
    queue: Arc<Queue>,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        let mut tasks = self.queue.tasks.lock();
        let is_first = tasks.is_empty();
        tasks.push(self.clone());
        drop(tasks);

        if is_first {
            self.queue.filled.notify_one();
        }
    }
}

/// Wakes this thread's [`Batched`] futures. It must run for as long as they do.
pub(super) async fn deliver() {
    let queue = QUEUE.with(|queue| queue.get_or_init(Arc::default).clone());
    let mut batch = Vec::new();
    loop {
        queue.filled.notified().await;
        std::mem::swap(&mut batch, &mut queue.tasks.lock());
        for task in batch.drain(..) {
            task.waker.wake_by_ref();
        }
    }
}

pin_project! {
    /// A future that the store's thread wakes. It is transparent except on an I/O thread.
    pub(crate) struct Batched<F> {
        #[pin]
        future: F,
        task: Option<Arc<Task>>,
    }
}

impl<F> Batched<F> {
    pub(crate) fn new(future: F) -> Self {
        Self { future, task: None }
    }
}

impl<F: Future> Future for Batched<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        match queued_waker(this.task, context.waker()) {
            Some(waker) => this.future.poll(&mut Context::from_waker(&waker)),
            None => this.future.poll(context),
        }
    }
}

/// A waker that leads through this thread's queue to `waker`, if the thread has one.
fn queued_waker(cached: &mut Option<Arc<Task>>, waker: &Waker) -> Option<Waker> {
    let task = match cached.take() {
        Some(task) if task.waker.will_wake(waker) => task,
        _ => Arc::new(Task {
            queue: QUEUE.with(|queue| queue.get().cloned())?,
            waker: waker.clone(),
        }),
    };
    Some(cached.insert(task).clone().into())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::oneshot;

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Counter {
        fn poll(self: &Arc<Self>, future: &mut (impl Future + Unpin)) {
            let waker = Waker::from(self.clone());
            assert!(
                Pin::new(future)
                    .poll(&mut Context::from_waker(&waker))
                    .is_pending()
            );
        }

        fn take(&self) -> usize {
            self.0.swap(0, Ordering::Relaxed)
        }
    }

    #[test]
    fn each_batch_wakes_the_thread_once_and_then_the_latest_waker_of_every_call() {
        let [thread, former, tasks]: [Arc<Counter>; 3] = Default::default();
        let mut delivery = pin!(deliver());
        thread.poll(&mut delivery);

        for size in [3, 1] {
            for _ in 0..size {
                let (reply, call) = oneshot::channel();
                let mut call = Batched::new(call);
                former.poll(&mut call);
                tasks.poll(&mut call);
                reply.send(()).unwrap();
            }
            assert_eq!((thread.take(), tasks.take()), (1, 0));

            thread.poll(&mut delivery);
            assert_eq!((former.take(), tasks.take()), (0, size));
        }
    }
}
