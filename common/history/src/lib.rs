//! Records what clients of an etcd API saw, and checks it against etcd's guarantees.
//!
//! The store's simulator and `kontiki bench verify` share it. It reads no clock and starts no task:
//! they bring the connections, the time and the faults. A [`Workload`] chooses requests, a
//! [`Client`] sends them, the caller notes them in a [`History`], and [`check()`] judges it.
//!
//! [`kubernetes`] does the same for the Kubernetes API.

mod anomaly;
mod check;
mod client;
mod display;
pub mod kubernetes;
mod names;
pub mod porcupine;
mod record;
mod renumber;
mod validate;
mod violation;
mod workload;

pub use anomaly::{Anomaly, Finding};
pub use check::{check, findings};
pub use client::{Client, Multiplexed, Watching};
pub use record::{
    Delivery, Event, History, Key, KeyValue, LeaseId, Operation, Outcome, Previous, Replica,
    Request, Response, Revision, Value, Watch,
};
pub use validate::Invalid;
pub use violation::{Guarantee, Violation};
pub use workload::{Mix, Workload};
