//! End-to-end tests: the real program, with real clients.
//!
//! They are one test program, because each further one costs seconds to compile and link. Run them
//! with `cargo xtask test [FILTER]`, which gives every test its own process and network.

#![allow(clippy::disallowed_methods, reason = "tests do I/O")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(unreachable_pub, reason = "a program exports nothing")]

mod clients;
mod compatibility;
mod examples;
mod kubernetes;
mod operations;
mod program;
mod store;
mod support;
