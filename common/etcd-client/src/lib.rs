//! How commands reach an etcd v3 endpoint: [`locate`] finds the store at hand, [`access`] has
//! etcdctl's flags and credentials, and a [`connection`] fails over between endpoints.
//!
//! The control plane has a client of its own, in its `storage`.

#![allow(clippy::disallowed_methods, reason = "a client only does I/O")]

pub mod access;
pub mod connection;
pub mod locate;
mod logins;
mod tls_probe;
