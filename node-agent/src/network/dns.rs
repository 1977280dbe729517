//! Cluster DNS: what the name of a Service means, by the Kubernetes specification of DNS-based
//! service discovery.
//!
//! [`message`] reads queries and writes answers, [`zone`] finds the records, and [`cache`] keeps
//! answers of other servers. These are pure. [`server`] and [`forwarder`] have the sockets.

mod cache;
mod forwarder;
pub(crate) mod message;
pub(crate) mod probe;
pub(crate) mod server;
mod transport;
mod zone;
