//! What the data directories of stores, servers and node agents have in common: a [`mod@format`] version, and
//! [`durable`] files.

#![allow(clippy::disallowed_methods, reason = "uses the disk")]

pub mod durable;
pub mod format;
