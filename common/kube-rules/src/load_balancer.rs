//! How the control plane tells nodes who answers ARP for the address of a load balancer.
//!
//! It uses a condition of the Service. Unlike an annotation, that is out of the reach of those who may edit Services.

/// The condition's type. Only Services with an address from the pool have it.
pub const ANNOUNCED: &str = "Announced";

/// The condition's message.
#[must_use]
pub fn announced_by(node: &str) -> String {
    format!("node {node} answers ARP for the address")
}
