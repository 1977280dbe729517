//! Ends an agent whose main loop hangs, so that the service manager starts a working one.
//!
//! The Lease has a task of its own, so the node of such an agent would stay Ready.

#![allow(clippy::disallowed_methods)]

use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use super::STEP;
use crate::limits::MAIN_LOOP_HANG_TIMEOUT;
use crate::supervision::FATAL;

/// Never returns. The process exits if the task that awaits this stops running.
pub(crate) async fn feed_watchdog() {
    let (ticks, received) = mpsc::sync_channel(1);
    let steps_max = MAIN_LOOP_HANG_TIMEOUT.as_secs() / STEP.as_secs();

    // A thread notices a hang of all workers too.
    std::thread::spawn(move || {
        if has_hung(&received, STEP, steps_max) {
            tracing::error!(target: FATAL, "the agent has hung for {MAIN_LOOP_HANG_TIMEOUT:?}");
            std::process::exit(1);
        }
    });

    loop {
        tokio::time::sleep(STEP * 5).await;
        // The channel is full if the thread has not taken the last tick yet.
        let _ = ticks.try_send(());
    }
}

/// Blocks until `steps_max` steps have passed without a tick, or until the sender is dropped.
fn has_hung(ticks: &Receiver<()>, step: Duration, steps_max: u64) -> bool {
    let mut silent_steps = 0;
    while silent_steps < steps_max {
        match ticks.recv_timeout(step) {
            Ok(()) => silent_steps = 0,
            Err(RecvTimeoutError::Timeout) => silent_steps += 1,
            Err(RecvTimeoutError::Disconnected) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_loop_has_hung_unlike_one_that_has_ended() {
        let (ticks, received) = mpsc::sync_channel(1);
        let step = Duration::from_millis(1);

        ticks.send(()).unwrap();
        assert!(has_hung(&received, step, 3));

        drop(ticks);
        assert!(!has_hung(&received, step, 3));
    }
}
