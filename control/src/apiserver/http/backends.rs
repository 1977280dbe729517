//! The connections that the API server opens itself: to node agents, pods, webhooks and aggregated
//! servers.

pub(super) mod agents;
pub(super) mod outgoing;
pub(super) mod pod_stream;
pub(super) mod pool;
pub(super) mod services;
pub(super) mod usage;

use kontiki_auth::pki::CurrentTls;

use crate::apiserver::api::Api;

pub(crate) struct Backends {
    pub api: Api,
    /// The server's identity towards node agents.
    pub agent_tls: CurrentTls<rustls::ClientConfig>,
    /// The server's identity towards aggregated servers.
    pub proxy_tls: CurrentTls<rustls::ClientConfig>,
    pub verifies_kubelets: bool,
    pub pool: pool::Pool,
}
