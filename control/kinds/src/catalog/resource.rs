//! Kinds of `resource.k8s.io`: devices that are allocated to pods, such as GPUs.

pub(crate) mod device_class;
pub(crate) mod device_taint_rule;
pub(crate) mod resource_claim;
pub(crate) mod resource_slice;
