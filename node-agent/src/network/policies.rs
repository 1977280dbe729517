//! NetworkPolicies: what the pods of this node may send and receive.
//!
//! [`objects`] keeps what matters of policies and pods. [`chains`] translates a policy's [`rules`],
//! and [`table`] decides which apply to a pod, and what changes in the kernel's tables for that.
//! These are pure. `driver` watches the API, and [`kernel`] writes the changes.
//!
//! The rules name groups of pods, whose addresses are in sets. So a new pod elsewhere adds
//! elements, and no rule.

pub mod chains;
pub mod objects;
pub(crate) mod rules;
pub(crate) mod selector;
pub mod table;

pub(crate) mod driver;
pub mod kernel;
#[cfg(test)]
mod tests;
