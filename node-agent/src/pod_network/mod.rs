//! How the pods of other nodes are reached: directly from machine to machine where both share a link, else through a
//! tunnel, because the routers between them do not know the pods' addresses.
//!
//! [`routes`] decides, and [`link`] finds out whether a link can be used. Both are pure. [`agent`](crate::agent) follows the cluster's nodes, and [`runtime`](crate::runtime)
//! writes the routes into the kernel.

pub mod link;
mod network;
pub mod objects;
pub mod routes;

pub use network::Network;

/// Annotation of a Node with the network of its link, on which it accepts packets for its pods. Empty if the link drops
/// them.
pub const LINK: &str = "kontiki/link";
