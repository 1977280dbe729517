//! Rules of Kubernetes that the control plane and the node agent share, as pure functions.

pub mod annotations;
pub mod csi;
pub mod gateway;
pub mod images;
pub mod ingress;
pub mod load_balancer;
pub mod names;
pub mod network;
pub mod quantity;
