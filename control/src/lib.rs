//! The control plane: a Kubernetes API server, controllers and a scheduler over any etcd v3.
//!
//! Start with [`server`] (how the parts run together) and [`apiserver`], which keeps its objects in
//! [`storage`]. The other parts are crates below this one. `kinds` has the served kinds and what
//! each API verb does with them, and [`auth`] who may call it. [`controllers`] and [`scheduler`]
//! are ordinary Kubernetes clients in the same process.
//!
//! A module that reads the clock, spawns tasks, draws random numbers or uses `std::fs` says so in
//! an `allow` at its top.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        reason = "tests set up their own environment"
    )
)]

pub use kontiki_auth as auth;
pub use kontiki_auth::pki;
pub use kontiki_controllers as controllers;
pub use kontiki_scheduler as scheduler;

pub use self::storage::encryption;

pub mod apiserver;
pub mod backup_metrics;
mod clock;
pub mod cluster_settings;
pub mod history;
mod http_client;
pub mod join;
mod known;
pub mod limits;
pub mod local_member;
mod object;
pub mod plan;
pub mod polling;
pub mod rotation;
pub mod secrets;
pub mod server;
pub mod storage;
mod tasks;
