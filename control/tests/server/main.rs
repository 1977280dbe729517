//! The control plane inside the test's process, without node agents.

#![allow(clippy::disallowed_methods, reason = "tests do I/O")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(unreachable_pub, reason = "a program exports nothing")]

mod access;
mod admission;
mod admission_reviews;
mod aggregation;
mod autoscaling;
mod controllers;
mod credentials;
mod custom_resources;
mod fairness;
mod health;
mod heartbeats;
mod history;
mod kubectl;
mod kubelets;
mod large_lists;
mod list_forms;
mod metadata;
mod migration;
mod negotiation;
mod node_ports;
mod panics;
mod revocation;
mod service_cidrs;
mod services;
mod support;
mod trust;
mod versions;
mod volume_sizes;
mod webhooks;
mod websockets;
mod writes;
