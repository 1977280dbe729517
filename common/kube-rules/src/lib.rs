//! Rules of Kubernetes that the control plane and the node agent share, as pure functions.

pub mod affinity;
pub mod annotations;
pub mod attachment;
pub mod backoff;
pub mod certificates;
pub mod containers;
pub mod csi;
pub mod devices;
pub mod errno;
pub mod events;
pub mod fencing;
pub mod gateway;
pub mod heartbeat;
pub mod images;
pub mod ingress;
pub mod keywords;
pub mod kubelet;
pub mod load_balancer;
pub mod local_volumes;
pub mod network;
pub mod node_labels;
pub mod objects;
pub mod owners;
pub mod parts;
pub mod resources;
pub mod shares;
pub mod sysctls;
pub mod taints;
pub mod text;
pub mod volumes;

pub use kontiki_encodings::{labels, names, quantity};

/// The version of Kubernetes that servers and agents report, with the implementation after the `+`.
pub const GIT_VERSION: &str = "v1.37.0+kontiki";

/// A header of the response to a watch: for how many milliseconds the server has followed the
/// resource without a gap. The store may have been restored before that, so older resource versions
/// may stand for other changes.
pub const HISTORY_AGE_HEADER: &str = "kontiki-history-age-ms";

/// In the response to a node agent's watch: the seconds between its bookmarks, which come even if
/// nothing has changed.
pub const BOOKMARK_HEADER: &str = "kontiki-bookmark-seconds";

/// The reason of the 401 for a node's certificate that is older than the last deletion of its Node.
pub const NODE_DELETED: &str = "NodeDeleted";
/// The reason of the 401 for any other certificate that is revoked.
pub const REVOKED: &str = "Revoked";
