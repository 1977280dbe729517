//! The Kubernetes API server.
//!
//! A request enters through [`http`], and [`api`] executes its verb against [`etcd`] or the [`watch_cache`]. These
//! modules and their helpers do I/O. [`admission`], [`audit`], [`fairness`] and [`openapi`] are pure.

pub(crate) mod admission;
pub(crate) mod api;
pub mod audit;
pub(crate) mod authorizers;
pub(crate) mod bootstrap;
mod bound_pods;
pub(crate) mod compaction;
mod conversion;
pub(crate) mod definitions;
pub mod etcd;
mod fairness;
pub(crate) mod http;
pub mod identity;
mod openapi;
pub(crate) mod pace;
mod review_webhook;
pub mod revocation;
pub(crate) mod token_webhook;
mod watch_cache;
