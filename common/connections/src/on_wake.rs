//! Polls a future only after it has been woken.
//!
//! A task polls everything that it waits for on each wake-up. For a rare event, such as a shutdown,
//! that means taking the same locks and registering the same wakers again for every message of a
//! connection.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;

/// A future that costs one atomic operation while nothing has happened to it.
pub struct OnWake<F: ?Sized> {
    future: Pin<Box<F>>,
    signal: Arc<Signal>,
    /// A copy of the signal's, to compare without a lock.
    task: Waker,
}

struct Signal {
    is_woken: AtomicBool,
    task: Mutex<Waker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.lock().wake_by_ref();
    }
}

impl<F: ?Sized> OnWake<F> {
    pub fn new(future: Pin<Box<F>>) -> Self {
        let signal = Arc::new(Signal {
            is_woken: AtomicBool::new(true),
            task: Mutex::new(Waker::noop().clone()),
        });
        Self {
            future,
            signal,
            task: Waker::noop().clone(),
        }
    }
}

impl<F: Future + ?Sized> Future for OnWake<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        // Before the flag is read, so that a wake-up in between reaches the new task.
        if !self.task.will_wake(context.waker()) {
            self.task = context.waker().clone();
            *self.signal.task.lock() = self.task.clone();
        }

        if !self.signal.is_woken.swap(false, Ordering::SeqCst) {
            return Poll::Pending;
        }

        let waker = Waker::from(self.signal.clone());
        self.future.as_mut().poll(&mut Context::from_waker(&waker))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_future_is_polled_once_per_wake_up_which_reaches_the_task_that_polled_last() {
        let wakers = Mutex::new(Vec::new());
        let mut future = OnWake::new(Box::pin(poll_fn(|context| {
            let mut wakers = wakers.lock();
            wakers.push(context.waker().clone());
            if wakers.len() == 2 {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })));
        let tasks: [Arc<Task>; 2] = Default::default();
        let mut poll = |task: &Arc<Task>| {
            Pin::new(&mut future).poll(&mut Context::from_waker(&task.clone().into()))
        };
        for task in [&tasks[0], &tasks[0], &tasks[1]] {
            assert!(poll(task).is_pending());
        }
        assert_eq!(wakers.lock().len(), 1);

        wakers.lock()[0].wake_by_ref();
        assert_eq!(
            tasks.each_ref().map(|task| task.0.load(Ordering::SeqCst)),
            [0, 1]
        );
        assert!(poll(&tasks[1]).is_ready());
    }
}
