//! The controllers' I/O: watches, requests, events and the clock. No decisions are made here.

#![allow(clippy::disallowed_methods, reason = "I/O edge of the controllers")]

mod discovery;
pub(crate) mod execute;
pub(crate) mod kinds;
pub(crate) mod measure;
mod type_check;
pub(crate) mod watch;

/// Query parameter of a create, which then conflicts unless the Job that controls the new object
/// still has this resourceVersion.
pub const JOB_VERSION: &str = "kontiki.jobVersion";
