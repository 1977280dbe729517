//! Authorization: decides whether a user may make a request.
//!
//! [`authorize()`] matches the request against the user's rules ([`rbac`], from stored roles, and for components from [`roles`]). The rights of
//! node agents also depend on the pods bound to their node: see [`node`]. A [`chain`] adds webhooks before and after them.

mod authorize;
pub mod chain;
pub(crate) mod defaults;
mod escalation;
mod impersonation;
pub(crate) mod node;
pub(crate) mod rbac;
pub(crate) mod review;
mod roles;

pub use authorize::{Attributes, Decision, ResourceRequest, authorize, denial};
pub use escalation::RoleEscalation;
pub use impersonation::{Impersonation, impersonation};

#[cfg(test)]
pub(crate) use authorize::testing;
