//! Cluster DNS: what the name of a Service means, by the Kubernetes specification of DNS-based
//! service discovery.
//!
//! [`message`] reads queries and writes answers, [`zone`] finds the records, and [`cache`] keeps
//! answers of other servers. These are pure. [`server`] has the sockets.

mod cache;
pub(crate) mod message;
pub(crate) mod server;
mod zone;
