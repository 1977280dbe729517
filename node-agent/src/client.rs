//! The agent's Kubernetes client: failover between API servers, retries and Event objects.

pub(crate) mod access;
pub(crate) mod api_backoff;
pub(crate) mod failover;
pub(crate) mod known_cluster;
pub(crate) mod outage;
pub(crate) mod pod_api;
pub(crate) mod recorder;
mod resumption;
pub(crate) mod settings;
pub(crate) mod watch;
