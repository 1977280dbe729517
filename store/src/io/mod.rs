//! Access to the outside world: clock, disk, network, randomness, and the components built directly on them.
//!
//! All other modules receive these as arguments, so they run in tests (and later in a seeded simulation of a whole
//! member) exactly as in production.

#![allow(clippy::disallowed_methods, reason = "this is the edge")]

pub mod authority;
pub mod checkpoint;
pub mod clock;
pub mod credentials;
pub mod disk;
pub mod disk_full;
pub mod engine;
pub(crate) mod essential;
pub mod member_list;
pub mod network;
pub(crate) mod offload;
pub mod peer;
pub mod process;
pub mod random;
pub mod restore;
pub mod serve;
pub mod tls;
pub mod wal;

/// Aborts the process and prints the reason to standard error, regardless of the log configuration.
pub(crate) fn abort(reason: &str) -> ! {
    use std::io::Write;
    tracing::error!(target: crate::config::logs::FATAL, "{reason}");
    // Not `eprintln`, which test harnesses capture. Ignore errors: standard error may be closed.
    let _ = writeln!(std::io::stderr(), "kontiki: {reason}");
    std::process::abort()
}
