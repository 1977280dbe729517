//! Pod lifecycle decisions as pure functions, without clock, disk or network.
//!
//! [`machine`] is the state machine of a pod. The other modules each implement one aspect of its
//! life, such as restarts or probes. [`crate::spec`] reads what its spec asks for.

pub mod machine;
pub(crate) mod status;
mod status_patch;

pub(crate) mod backoff;
pub(crate) mod restart;
mod termination;

pub(crate) mod admission;
mod allocation;
mod argv;
pub mod driver;
mod go_duration;
pub(crate) mod log_file;
mod mirror;
mod preemption;
pub(crate) mod probe;
pub mod pull_secrets;
pub(crate) mod room;
pub mod timeline;
