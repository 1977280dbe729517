//! A thread that keeps up a fault of `kontiki dev` for as long as its handle lives.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

/// Dropping it waits for the thread's end.
#[derive(Debug)]
pub(super) struct Background {
    is_wanted: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Background {
    /// `run` must return soon after its argument has returned false.
    pub(super) fn start(run: impl FnOnce(&dyn Fn() -> bool) + Send + 'static) -> Self {
        let is_wanted = Arc::new(AtomicBool::new(true));
        let shared = is_wanted.clone();
        let thread = std::thread::spawn(move || run(&|| shared.load(Ordering::Relaxed)));
        Self {
            is_wanted,
            thread: Some(thread),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.thread
            .as_ref()
            .is_some_and(|thread| !thread.is_finished())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.is_wanted.store(false, Ordering::Relaxed);
        // A panic has been printed already.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
