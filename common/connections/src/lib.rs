//! Admission control for client connections: limits on descriptors, memory and idle time, per port.
//!
//! A member that runs out of file descriptors cannot write its log, and a member that cannot write
//! its log exits. Each port therefore has a connection limit that leaves enough descriptors for the
//! rest of the process. When a port is full, a new connection evicts the one that has been idle
//! longest. If all are busy, new connections get health checks only, and beyond a few of those they
//! are closed at once, so the kernel's accept queue never fills.
//!
//! Buffers are limited in the same way: per port, for large responses that clients do not read and
//! large requests that they do not finish. Above the limit, the streams of stalled clients are
//! ended, and then those of the connection that holds most. [`gate::buffers`] has the rules.
//!
//! [`table`] makes the decisions, [`gate`] applies them to sockets. Both the API server and the
//! store's client ports use this crate.
//!
//! [`strangers`] limits what clients occupy before they have authenticated.
//!
//! [`resets`] keeps the connection of a client that cancels many calls.
//!
//! [`authority`] makes `h2` accept what Go's gRPC clients send.
//!
//! [`ports`] finds ports for child processes.

pub mod authority;
mod connection;
mod gate;
mod hpack;
pub mod limits;
mod lingering;
mod listening;
mod on_wake;
pub mod ports;
mod request_body;
mod resets;
mod response_body;
pub mod semaphores;
mod shutdown;
pub mod strangers;
mod streams;
pub mod table;
mod time;
mod whole_chunks;

#[doc(hidden)]
pub use kontiki_tls::{unverified as unverified_tls, verifier};

#[doc(hidden)]
pub use self::gate::Permit as Place;

pub use self::connection::{BoxError, Connection, Io};
pub use self::gate::buffers::{Memory, NoMemory};
pub use self::gate::{Gate, Permit, RequestGuard, Timeouts};
pub use self::limits::raise_descriptor_limit;
pub use self::lingering::Lingering;
pub use self::listening::http_server;
pub use self::on_wake::OnWake;
pub use self::request_body::RequestBody;
pub use self::response_body::{Ending, ResponseBody};
pub use self::shutdown::Shutdown;
pub use self::streams::GuardedIo;
pub use self::whole_chunks::WholeChunks;
