//! The control plane: a Kubernetes API server, controllers and a scheduler over any etcd v3.
//!
//! Start with [`server`] (how the parts run together) and [`apiserver`]. The `kinds` crate has the served kinds and what
//! each API verb does with them. [`controllers`] and [`scheduler`] are ordinary Kubernetes clients in the same process.
//!
//! A module that reads the clock, spawns tasks, draws random numbers or uses `std::fs` says so in an `allow` at its top.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests set up their own environment"))]

pub mod apiserver;
pub mod auth;
pub mod backup_metrics;
mod clock;
pub mod cluster_settings;
pub mod controllers;
pub mod encryption;
pub mod history;
mod http_client;
mod informers;
pub mod join;
mod json_request;
pub mod limits;
pub mod pki;
pub mod plan;
mod pulse;
pub mod rotation;
pub mod scheduler;
mod semaphores;
pub mod server;
mod tasks;
