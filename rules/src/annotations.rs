//! Annotations by which node agents tell the control plane about themselves.

/// On a node's Lease: the node ends the movable pods of StatefulSets when the lease expires.
pub const ENDS_PODS: &str = "kontiki/ends-exclusive-pods";
/// On a Node: where the directories of persistent volumes go.
pub const VOLUME_DIRECTORY: &str = "kontiki/volume-directory";
/// On a Node: the network of its link, on which it accepts packets for its pods. Empty if the link drops them.
pub const LINK: &str = "kontiki/link";
