//! Kinds of `resource.k8s.io`: devices that are allocated to pods, such as GPUs.

pub mod device_class;
pub mod device_taint_rule;
pub mod resource_claim;
pub mod resource_slice;
