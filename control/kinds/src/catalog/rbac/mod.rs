//! Kinds of `rbac.authorization.k8s.io`.

pub mod role;
pub mod role_binding;

const GROUP: &str = "rbac.authorization.k8s.io";
