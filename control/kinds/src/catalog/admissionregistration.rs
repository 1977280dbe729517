//! Kinds of `admissionregistration.k8s.io`: what checks and changes writes besides the built-in
//! admission plugins.

pub(crate) mod policy;
pub(crate) mod policy_binding;
mod reserved;
mod rules;
pub(crate) mod types;
pub(crate) mod webhook_configuration;
