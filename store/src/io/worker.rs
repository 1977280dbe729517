//! Blocking work on a thread of its own, written as steps.
//!
//! A step never waits for another thread: it returns what it wants to wait for. So the simulator
//! can run the same steps on its one thread.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Why a step runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Work,
    Timeout,
    /// The [`Worker`] was dropped. It waits for [`Next::Exit`].
    Stop,
}

/// What follows a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Step,
    /// Wait for the [`Signal`], at most this long.
    Wait(Option<Duration>),
    Exit,
}

/// Wakes a worker. A wake-up during a step ends the next wait.
#[derive(Default)]
pub(crate) struct Signal {
    flags: Mutex<Flags>,
    changed: Condvar,
    #[cfg(test)]
    pub(crate) simulated: tokio::sync::Notify,
}

#[derive(Default)]
struct Flags {
    is_woken: bool,
    is_stopped: bool,
}

impl Signal {
    pub(crate) fn wake(&self) {
        self.flags.lock().is_woken = true;
        self.changed.notify_one();
        #[cfg(test)]
        self.simulated.notify_one();
    }

    /// Waits as a step has asked; `None` after the last one.
    fn follow(&self, next: Next) -> Option<Cause> {
        let mut flags = self.flags.lock();
        let is_idle = |flags: &mut Flags| !flags.is_woken && !flags.is_stopped;
        let mut cause = Cause::Work;
        match next {
            Next::Exit => return None,
            Next::Step => {}
            Next::Wait(None) => self.changed.wait_while(&mut flags, is_idle),
            Next::Wait(Some(longest)) => {
                if self
                    .changed
                    .wait_while_for(&mut flags, is_idle, longest)
                    .timed_out()
                {
                    cause = Cause::Timeout;
                }
            }
        }

        flags.is_woken = false;
        Some(if flags.is_stopped { Cause::Stop } else { cause })
    }
}

/// Dropping it stops the work and waits for its last step.
pub(crate) struct Worker(Option<Box<dyn FnOnce() + Send + Sync>>);

impl Worker {
    /// A panic in `step` ends the process.
    pub(crate) fn start(
        name: &'static str,
        signal: Arc<Signal>,
        mut step: impl FnMut(Cause) -> Next + Send + 'static,
    ) -> io::Result<Self> {
        #[cfg(test)]
        if crate::simulation::is_running() {
            return Ok(Self(Some(crate::simulation::task::start_worker(
                name, signal, step,
            ))));
        }

        let followed = signal.clone();
        let run = move || {
            let mut next = Next::Step;
            while let Some(cause) = followed.follow(next) {
                next = step(cause);
            }
        };
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(super::essential::thread(name, run))?;

        Ok(Self(Some(Box::new(move || {
            signal.flags.lock().is_stopped = true;
            signal.changed.notify_one();
            thread.join().expect("a worker aborts instead of panicking");
        }))))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(stop) = self.0.take() {
            stop();
        }
    }
}
