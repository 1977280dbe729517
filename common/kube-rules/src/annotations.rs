//! Annotations that node agents and the control plane both know.

/// On a node's Lease: the node ends the movable pods of StatefulSets when the lease expires.
pub const ENDS_PODS: &str = "kontiki/ends-exclusive-pods";
/// On a Node: where the directories of persistent volumes go.
pub const VOLUME_DIRECTORY: &str = "kontiki/volume-directory";
/// On a Node: the network of its link, on which it accepts packets for its pods. Empty if the link drops them.
pub const LINK: &str = "kontiki/link";
/// On a pod: when the scheduler learned of it and when it chose a node, separated by a space. Other timestamps in the API
/// have only whole seconds.
pub const TIMELINE: &str = "kontiki/timeline";
