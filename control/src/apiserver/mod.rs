//! The Kubernetes API server.
//!
//! A request enters through [`http`], and [`api`] executes its verb against [`etcd`] or the [`watch_cache`]. These
//! modules and their helpers do I/O. [`admission`], [`audit`], [`fairness`] and [`openapi`] are pure.

pub mod admission;
pub mod api;
pub mod audit;
pub mod authorizers;
pub mod bootstrap;
pub mod bound_pods;
pub mod conversion;
pub mod definitions;
pub mod etcd;
pub mod fairness;
pub mod http;
pub mod openapi;
pub mod watch_cache;
