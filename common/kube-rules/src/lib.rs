//! Rules of Kubernetes that the control plane and the node agent share, as pure functions.

pub mod affinity;
pub mod annotations;
pub mod backoff;
pub mod csi;
pub mod events;
pub mod fencing;
pub mod gateway;
pub mod images;
pub mod ingress;
pub mod labels;
pub mod load_balancer;
pub mod names;
pub mod network;
pub mod node_labels;
pub mod quantity;
pub mod resources;
pub mod sysctls;
pub mod taints;
pub mod text;
pub mod volumes;

/// The version of Kubernetes that servers and agents report, with the implementation after the `+`.
pub const GIT_VERSION: &str = "v1.37.0+kontiki";
