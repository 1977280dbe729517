//! What the control plane and the nodes agree on about the external addresses of Services.
//!
//! A condition of the Service tells who answers ARP for the address of a load balancer. Unlike an
//! annotation, that is out of the reach of those who may edit Services.

/// Annotation of a Namespace: addresses or networks, separated by commas, whose free ports its
/// Services may take as `externalIPs` although they belong to another namespace or to the pool.
pub const SHARED_ADDRESSES_ANNOTATION: &str = "kontiki/shared-addresses";

/// The default port between the members of the store. No Service gets it on a machine's address.
pub const PEER_PORT: u16 = 2380;

/// The type of the condition. Only Services with an address from the pool have it.
pub const ANNOUNCED: &str = "Announced";

/// The condition's message. An agent answers ARP if the message is the one for its node, so the
/// wording must stay the same in all releases.
pub fn announced_by(node: &str) -> String {
    format!("node {node} answers ARP for the address")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_announcement_is_worded_as_released_agents_expect() {
        assert_eq!(announced_by("a"), "node a answers ARP for the address");
    }
}
