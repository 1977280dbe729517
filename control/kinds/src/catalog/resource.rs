//! Kinds of `resource.k8s.io`: devices that are allocated to pods, such as GPUs.
//!
//! Earlier releases checked less, so an update is refused only for the errors that it introduces.

pub(crate) mod device_class;
pub(crate) mod device_taint_rule;
pub(crate) mod resource_claim;
pub(crate) mod resource_slice;

mod capacity;
mod claim_status;
mod device;
mod fields;
mod gated;
#[cfg(test)]
mod tests;
