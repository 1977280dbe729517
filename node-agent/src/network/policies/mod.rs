//! NetworkPolicies: what the pods of this node may send and receive.
//!
//! [`objects`] keeps what matters of policies and pods. [`rules`] decides which of them apply to a pod, and [`table`]
//! which elements of the kernel's tables change for that. These are pure. `driver` watches the API, and
//! [`kernel`] writes the elements.
//!
//! The rules name groups of pods, whose addresses are in sets. So a new pod elsewhere adds elements, and no rule.

pub mod objects;
mod rules;
mod selector;
pub mod table;

pub(crate) mod driver;
pub mod kernel;
#[cfg(test)]
mod tests;
