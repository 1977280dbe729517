//! The node agent: runs the pods of one Linux machine.
//!
//! [`agent`] starts the features. Read [`pod`] first (a state machine, and the driver that carries
//! out its steps), then [`image`], [`volume`], [`device`] and [`runtime`] (linux namespaces,
//! cgroups, the shim). [`node`] reports the machine, [`check`] says what it lacks, and [`health`]
//! which part has failed. [`network`] connects pods; [`kubelet_api`] serves logs, exec and metrics.
//!
//! Each feature keeps its decisions in pure modules, apart from those that do I/O. A module that
//! reads the clock, spawns tasks or processes, or uses `std::fs` says so in an `allow` at its top.

#![deny(unsafe_code)]
#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        reason = "tests set up files and processes"
    )
)]

pub mod agent;
pub mod check;
mod client;
pub mod config;
pub mod device;
mod error;
pub mod eviction;
#[cfg(test)]
mod extremes;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod go_json;
pub mod health;
pub mod image;
pub mod io;
mod keyed_lock;
mod kubelet_api;
pub mod limits;
pub mod metrics;
pub mod network;
pub mod node;
pub mod pod;
pub mod runtime;
pub mod spec;
pub mod supervision;
pub mod volume;
