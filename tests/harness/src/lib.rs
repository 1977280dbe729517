//! Starts clusters and runs their clients, for the end-to-end tests, the control plane's tests and
//! the demonstration. `harness.py` does the same for the suites in Python.
//!
//! [`dev::Dev`] is a whole cluster, and [`store::StoreCluster`] only a store. Both stop on drop, and
//! then show their logs if the test has failed. Everything here fails by panicking.

#![allow(clippy::disallowed_methods, reason = "tests do I/O")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

pub mod dev;
mod etcdctl;
pub mod images;
mod kubectl;
pub mod load;
mod process;
pub mod programs;
pub mod store;

use std::time::{Duration, Instant};

pub use self::etcdctl::Etcdctl;
pub use self::kubectl::Kubectl;
pub use self::process::{Background, Process, print_logs, refusal, signal, succeed, text};

/// Polls until `answer` returns a value. Fails the test after `limit`.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, answer: impl FnMut() -> Option<T>) -> T {
    let Some(answer) = poll(limit, answer) else {
        panic!("waited {limit:?} for {what}")
    };
    answer
}

/// Polls until the text is as expected. Fails the test with the last one.
#[track_caller]
pub fn await_eq(mut actual: impl FnMut() -> String, expected: &str) {
    if poll(dev::TIMEOUT, || (actual() == expected).then_some(())).is_none() {
        assert_eq!(actual(), expected);
    }
}

/// Works like [`wait_for`], but returns `None` after `limit`.
pub fn poll<T>(limit: Duration, mut answer: impl FnMut() -> Option<T>) -> Option<T> {
    let first = Instant::now();
    loop {
        let start = Instant::now();
        let answer = answer();
        if answer.is_some() || first.elapsed() >= limit {
            return answer;
        }
        // Running kubectl back to back would take a core away from the cluster under test.
        let pause =
            (2 * start.elapsed()).clamp(Duration::from_millis(5), Duration::from_millis(200));
        std::thread::sleep(if first.elapsed().as_secs() < 6 {
            pause
        } else {
            8 * pause
        });
    }
}

pub fn free_ports(count: usize) -> Vec<u16> {
    std::iter::repeat_with(kontiki_eventually::free_port)
        .take(count)
        .collect()
}
