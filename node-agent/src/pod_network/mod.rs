//! How the pods of other nodes are reached: directly from machine to machine where both share a link, else through a
//! tunnel, because the routers between them do not know the pods' addresses.
//!
//! [`routes`] decides, and [`link`] finds out whether a link can be used. Both are pure. [`agent`](crate::agent) follows the cluster's nodes, and [`runtime`](crate::runtime)
//! writes the routes into the kernel.

pub mod link;
pub mod objects;
pub mod routes;

pub use kontiki_rules::annotations::LINK;
pub use kontiki_rules::network::{Family, Network, Networks};

/// Annotation of a Node with its public key for WireGuard, in base64.
pub const WIREGUARD_KEY: &str = "kontiki/wireguard-key";
