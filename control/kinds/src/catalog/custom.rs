//! Kinds that CustomResourceDefinitions describe.
//!
//! [`KnownDefinitions`] follows the definitions and knows the kinds that are served.
//! [`CustomResource`] is their behaviour, from the schema of one version. [`names`] decides which
//! names a definition gets, and [`conditions`] writes down the outcome.

pub mod conditions;
mod conversion;
mod definition;
mod known_definitions;
pub mod names;
mod resource;
mod schemas;
pub mod version;

pub use conversion::ConversionWebhook;
pub(crate) use conversion::invalid_ca_bundle;
pub use known_definitions::KnownDefinitions;
pub use resource::CustomResource;

/// Finalizer of deleted definitions, until all their objects are gone.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";
