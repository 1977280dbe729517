//! The I/O edge: store, network, files, clock and randomness.

#![allow(clippy::disallowed_methods, reason = "the I/O edge")]

pub mod api;
pub mod authorizers;
pub mod bootstrap;
pub mod bound_pods;
pub mod clock;
pub mod conversion;
pub mod definitions;
pub mod etcd;
pub mod http;
pub mod join;
pub mod pki;
pub mod watch_cache;
