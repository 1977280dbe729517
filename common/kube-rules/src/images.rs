//! Reserved image names.

/// Stands for a read-only view of the node's root file system.
pub const HOST_IMAGE: &str = "kontiki.local/host";
