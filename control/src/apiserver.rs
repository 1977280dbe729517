//! The Kubernetes API server.
//!
//! A request enters through [`http`], and [`api`] executes its verb against [`crate::storage`] or
//! the [`watch_cache`]. These modules and their helpers do I/O. [`kontiki_auth::admission`],
//! [`audit`], [`openapi`] and all of [`fairness`] but its driver are pure.

pub(crate) mod api;
pub mod audit;
pub(crate) mod authorizers;
mod background;
pub(crate) mod bootstrap;
mod bound_pods;
pub(crate) mod compaction;
mod conditions;
mod conversion;
pub(crate) mod definitions;
pub(crate) mod fairness;
pub(crate) mod http;
pub mod identity;
pub(crate) mod migration;
mod openapi;
pub(crate) mod pace;
mod review_webhook;
pub mod revocation;
pub(crate) mod service_cidrs;
mod subresource;
pub(crate) mod token_webhook;
mod watch_cache;
