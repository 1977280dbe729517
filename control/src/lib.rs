//! The control plane: a Kubernetes API server, controllers and a scheduler over any etcd v3.
//!
//! The `kinds` crate has the served kinds and what each API verb does with them. Here, start with [`server`] (how the
//! parts run together) and [`io::api`] (reads and writes of objects). [`controllers`] and [`scheduler`] are ordinary
//! Kubernetes clients in the same process. All I/O is under [`io`].

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests set up their own environment"))]

pub mod admission;
pub mod audit;
pub mod authentication;
pub mod authorization;
pub mod controllers;
pub mod fairness;
pub mod io;
pub mod join;
pub mod limits;
pub mod openapi;
pub mod scheduler;
pub mod server;
