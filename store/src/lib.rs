//! The Raft-replicated store: an etcd v3 member as a library.
//!
//! From the top down: [`config`] (etcd's flags), [`edge`] (etcd's gRPC and HTTP API), [`member`] (a
//! running member), [`consensus`] (Raft), [`state`] (the replicated state machine: MVCC, leases,
//! watch), and below those [`wal`], [`engine`] and [`transport`]. No module imports one above it. A
//! good place to start is [`command`], the payload of a log entry.
//!
//! [`io`] has the clock, disk, network and randomness, and [`member`] drives everything else with
//! them. Any other code that spawns a task or reads the clock says so in an `allow`.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        reason = "tests use clock, disk and network directly"
    )
)]

/// Whether the simulator has planted this bug, to show that it would find it. A program has no such
/// code.
#[cfg(test)]
macro_rules! planted {
    ($bug:ident) => {
        crate::simulation::is_planted(crate::simulation::Bug::$bug)
    };
}
#[cfg(not(test))]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

pub mod auth;
pub mod bolt;
pub mod cluster;
pub mod codec;
pub mod command;
pub mod config;
pub mod consensus;
pub mod edge;
pub mod engine;
pub mod error;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod gates;
pub mod ids;
pub mod io;
pub mod lease;
pub mod limits;
pub mod maintenance;
pub mod member;
pub mod metrics;
pub mod mvcc;
pub mod restore;
#[cfg(test)]
mod simulation;
pub mod state;
pub mod tls;
pub mod transport;
pub mod url;
mod version;
pub mod wal;
pub mod wal_format;
pub mod watch;
