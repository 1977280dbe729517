//! Records what clients of an etcd API saw, and checks it against etcd's guarantees.
//!
//! The store's simulator and `kontiki bench verify` share it. It reads no clock and starts no task: they bring the
//! connections, the time and the faults.

mod record;

pub use record::{
    Delivery, Event, History, Key, KeyValue, LeaseId, Operation, Outcome, Replica, Request, Response, Revision, Value,
    Watch,
};
