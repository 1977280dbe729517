//! Image pulls and imports end to end, against an in-process registry and generated files. Corrupt,
//! rejected or interrupted images must leave nothing behind.
//!
//! Needs root, because layers contain owners and devices.
//!
//! xtask: root, needs busybox-static iproute2

#![allow(
    clippy::disallowed_methods,
    reason = "tests set up their own environment"
)]
#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

#[path = "images/artifacts.rs"]
mod artifacts;
#[path = "images/connections.rs"]
mod connections;
#[path = "images/credentials.rs"]
mod credentials;
#[path = "images/downloads.rs"]
mod downloads;
#[path = "images/import.rs"]
mod import;
#[path = "images/pull.rs"]
mod pull;
#[path = "images/quota.rs"]
mod quota;
#[path = "images/registry.rs"]
mod registry;
#[path = "images/store.rs"]
mod store;
