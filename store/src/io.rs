//! The thin edges to the outside world: clock, disk, sockets, threads and randomness.
//!
//! In the simulator, [`time`], [`task`], [`worker`], [`disk`] and [`random`] lead to the simulated
//! machine that is running. A program has only the real ones: the switch exists only in tests.

#![allow(clippy::disallowed_methods, reason = "this is the edge")]

pub mod checkpoint;
pub mod clock;
pub mod disk;
pub mod disk_full;
pub(crate) mod essential;
pub mod network;
pub(crate) mod offload;
pub mod process;
pub mod random;
pub(crate) mod task;
pub mod threads;
pub(crate) mod time;
pub(crate) mod wakeups;
pub(crate) mod worker;

/// Aborts the process and prints the reason to standard error, regardless of the log configuration.
pub(crate) fn abort(reason: &str) -> ! {
    report_fatal(reason);
    std::process::abort()
}

/// Like [`abort`], for what an operator has to mend: a core dump would not help, and would need
/// disk space.
pub(crate) fn exit(reason: &str) -> ! {
    report_fatal(reason);
    // Not `std::process::exit`, because destructors would race with running threads.
    signal_hook::low_level::exit(1)
}

fn report_fatal(reason: &str) {
    use std::io::Write;
    tracing::error!(target: FATAL, "{reason}");
    #[cfg(test)]
    crate::simulation::exit_if_running();
    // Not `eprintln`, which test harnesses capture. Ignore errors: standard error may be closed.
    let _ = writeln!(std::io::stderr(), "kontiki: {reason}");
}

/// The target of the last event before the process exits; logged with etcd's level `fatal`.
pub const FATAL: &str = "fatal";
