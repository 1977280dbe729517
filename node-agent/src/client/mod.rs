//! The agent's Kubernetes client: failover between API servers, retries and Event objects.

pub(crate) mod api_backoff;
pub mod failover;
pub mod recorder;
