//! What the data directories of stores, servers and node agents have in common: a [`mod@format`]
//! version, the [`identity`] of their cluster, and [`durable`] files.

#![allow(clippy::disallowed_methods)]

pub mod durable;
pub mod format;
pub mod identity;
