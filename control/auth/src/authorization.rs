//! Authorization: decides whether a user may make a request.
//!
//! [`authorize()`] matches the request against the user's rules ([`rbac`], from stored roles, and
//! for components from [`roles`]). The rights of node agents also depend on the pods bound to their
//! node: see [`node`]. A [`chain`] adds webhooks before and after them.

mod authorize;
pub mod chain;
pub mod defaults;
mod escalation;
mod impersonation;
pub mod node;
pub mod rbac;
pub mod review;
mod roles;
mod verb;

#[doc(hidden)]
pub use self::authorize::testing;
pub use self::authorize::{Attributes, Decision, ResourceRequest, authorize, denial};
pub use self::escalation::RoleEscalation;
pub use self::impersonation::{Constrained, Impersonation, impersonation};
pub use self::verb::Verb;
