//! Kinds of `admissionregistration.k8s.io`: what checks and changes writes besides the built-in admission plugins.

pub mod policy;
pub mod policy_binding;
mod rules;
pub mod webhook_configuration;
