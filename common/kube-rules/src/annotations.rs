//! Annotations that node agents and the control plane both know.

/// On a node's Lease: which pods the node stops when the lease expires. The values are in
/// [`crate::fencing`].
pub const ENDS_PODS: &str = "kontiki/ends-exclusive-pods";
/// On a node's Lease: the [pace](crate::heartbeat) that the node keeps. One whose flags fix its
/// interval states none.
pub const RENEW_SECONDS: &str = "kontiki/renew-seconds";
/// On a pod: it has asked for fencing too late, when its node may already have started it without.
pub const UNFENCED: &str = "kontiki/unfenced";
/// On claims and volumes that a controller has bound, not a user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a local PersistentVolume: a pod has run with it, so a missing directory means lost data.
pub const VOLUME_USED: &str = "kontiki/used";
/// On a local PersistentVolume, which gets it from its StorageClass: if `true`, the capacity is a
/// hard limit where the file system has project quotas.
pub const ENFORCE_SIZE: &str = "kontiki/enforce-size";
/// On a Node: where the directories of persistent volumes go.
pub const VOLUME_DIRECTORY: &str = "kontiki/volume-directory";
/// On a Node: the network of its link, on which it accepts packets for its pods. Empty if the link
/// drops them.
pub const LINK: &str = "kontiki/link";
/// On a pod: when the scheduler learned of it and when it chose a node, separated by a space. Other
/// timestamps in the API have only whole seconds. Tools such as OpenTofu take an annotation outside
/// of `kubernetes.io` for drift.
pub const SCHEDULER_TIMELINE: &str = "kontiki.scheduler.kubernetes.io/timeline";
/// The name of [`SCHEDULER_TIMELINE`] in release 0.4.0, and the parameter of `pods/log` that asks
/// for a pod's timeline.
pub const TIMELINE: &str = "kontiki/timeline";
/// On a Node: its public key for WireGuard, in base64.
pub const WIREGUARD_KEY: &str = "kontiki/wireguard-key";
