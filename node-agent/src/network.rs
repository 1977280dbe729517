//! The network of pods: [`routes`] between nodes, [`services`], cluster [`dns`], [`ingress`] and
//! [`policies`]. [`host`] keeps them working beside other programs. The servers run in the
//! [`data_plane`], to which the drivers say what is [`desired`]. [`owners`] says who may have a
//! port or a host.
//!
//! In each folder, `driver` follows the API, `kernel` writes rules and routes, `server` owns
//! sockets, and the other modules decide. The runtime attaches each sandbox to the node's bridge,
//! and has the netlink clients.

pub(crate) mod data_plane;
pub(crate) mod desired;
pub(crate) mod dns;
pub(crate) mod host;
pub(crate) mod ingress;
pub(crate) mod owners;
pub mod pod_rules;
pub mod policies;
mod problems;
pub mod routes;
pub mod services;
pub(crate) mod siblings;
