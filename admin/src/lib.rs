//! What the program's commands share, and the crates beside this one build on.
//!
//! [`layout`] names the files of a machine, and [`local`] reaches its server through them, or
//! [`stopped`] its data. [`api`], [`kubeconfig`] and [`etcd`] reach a cluster. [`text`], [`diff`]
//! and [`confirm`] talk to a person.

#![allow(clippy::disallowed_methods, reason = "commands are an edge")]
#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "`kontiki_output` has guarded ones"
)]

#[macro_use]
extern crate kontiki_output;

pub mod api;
pub mod ballast;
pub mod confirm;
pub mod diagnosis;
pub mod diff;
pub mod etcd;
pub mod failover;
pub mod history;
pub mod kubeconfig;
pub mod layout;
pub mod local;
pub mod machine;
pub mod manifest;
pub mod net;
pub mod plan;
pub mod quota;
pub mod retries;
pub mod sources;
pub mod stopped;
pub mod text;
pub mod trace;
pub mod undo;
