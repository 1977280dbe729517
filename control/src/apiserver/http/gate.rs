//! Who makes a request, and whether they may: the [`Gate`] asks `kontiki_auth`, with the state of
//! the cluster.

mod access;
pub(super) mod certificates;
mod impersonation;
mod ingress_secrets;
mod joining_nodes;
pub(super) mod providers;
mod reviews;
pub(super) mod session;
mod storage_access;

use std::sync::Arc;

use kontiki_auth::authentication::Authenticator;
use kontiki_auth::authentication::configuration::Anonymous;
use kontiki_auth::pki::ClusterPki;

use self::providers::KnownProvider;
use super::backends::Backends;
use crate::apiserver::api::Api;
use crate::apiserver::authorizers::Chain;
use crate::apiserver::revocation::Revocations;
use crate::apiserver::token_webhook::TokenWebhookClient;
use crate::apiserver::watch_cache::WatchCache;

pub(crate) struct Gate {
    pub api: Api,
    /// Fetches the keys of providers.
    pub backends: Arc<Backends>,
    pub pki: Arc<ClusterPki>,
    pub authenticator: Authenticator,
    /// Whose tokens are accepted too.
    pub providers: Vec<KnownProvider>,
    pub anonymous: Option<Anonymous>,
    pub token_webhook: Option<TokenWebhookClient>,
    pub revocations: Revocations,
    pub authorizers: Chain,
    /// The pods of each node, which determine what its agent may read.
    pub bound_pods: Arc<WatchCache>,
}
