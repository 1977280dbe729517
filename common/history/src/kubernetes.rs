//! Records what clients of a Kubernetes API saw, and checks it against that API's guarantees.
//!
//! It knows nothing of the server: it uses ConfigMaps in one namespace, and judges only requests,
//! answers and watch events. A [`Workload`] chooses requests, a [`Client`] sends them, the caller
//! notes them in a [`History`], and [`check()`] judges it. The caller brings the connections, the
//! time and the faults.

mod check;
mod client;
mod display;
mod record;
mod violation;
mod wire;
mod workload;

pub use self::check::check;
pub use self::client::{Client, Server, Watching};
pub use self::record::{
    Content, Delivery, Event, EventType, History, List, ListForm, Mark, Name, Object, Operation,
    Outcome, Request, ResourceVersion, Response, Status, Uid, Watch,
};
pub use self::violation::{Guarantee, Unobserved, Violation};
pub use self::workload::Workload;
