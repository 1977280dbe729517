//! Calls authorization webhooks, and caches their verdicts.

#![allow(clippy::disallowed_methods, reason = "reads the clock")]

use std::collections::HashMap;
use std::error::Error;

use http::header::CONTENT_TYPE;
use http::uri::PathAndQuery;
use http::{Request, Uri};
use kontiki_kinds::catalog::User;
use kube::config::{KubeConfigOptions, Kubeconfig};
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::auth::authorization::chain::{self, Authorizer, Webhook};
use crate::auth::authorization::{Attributes, Decision};
use crate::limits;

pub(crate) type Chain = Vec<Authorizer<WebhookClient>>;

pub(crate) struct WebhookClient {
    settings: Webhook,
    client: kube::Client,
    path: PathAndQuery,
    /// By the hash of the review, whose size the caller controls.
    cache: Mutex<HashMap<[u8; 32], Cached>>,
}

struct Cached {
    verdict: Option<Decision>,
    at: Instant,
}

/// Reads the kubeconfigs of the webhooks.
///
/// # Errors
/// Which file is unusable, and why.
pub(crate) async fn connect(authorizers: &[Authorizer]) -> Result<Chain, String> {
    let mut chain = Vec::new();
    for authorizer in authorizers {
        chain.push(match authorizer {
            Authorizer::Node => Authorizer::Node,
            Authorizer::Rbac => Authorizer::Rbac,
            Authorizer::Webhook(settings) => {
                let file = settings.connection_info.kube_config_file.display();
                let client = WebhookClient::new(settings).await.map_err(|error| format!("{file}: {error}"))?;
                Authorizer::Webhook(Box::new(client))
            }
        });
    }
    Ok(chain)
}

impl WebhookClient {
    async fn new(settings: &Webhook) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let file = Kubeconfig::read_from(&settings.connection_info.kube_config_file)?;
        let mut config = kontiki_kubeconfig::direct(file, &KubeConfigOptions::default()).await?;
        // The client would append a slash to a path in the server's URL.
        let (mut url, root) = (config.cluster_url.into_parts(), PathAndQuery::from_static("/"));
        let path = url.path_and_query.replace(root.clone()).unwrap_or(root);
        config.cluster_url = Uri::from_parts(url)?;
        Ok(Self { settings: settings.clone(), client: config.try_into()?, path, cache: Mutex::default() })
    }

    /// `None` if the webhook has no opinion.
    pub(crate) async fn ask(&self, user: &User, request: &Attributes<'_>) -> Option<Decision> {
        self.verdict(&chain::review(user, request)).await.unwrap_or_else(|error| {
            tracing::warn!(webhook = self.settings.name, %error, "an authorization webhook failed");
            self.settings.on_failure()
        })
    }

    async fn verdict(&self, review: &Value) -> Result<Option<Decision>, Box<dyn Error + Send + Sync>> {
        if !self.settings.matches(review)? {
            return Ok(None);
        }
        let body = review.to_string().into_bytes();
        let key: [u8; 32] = Sha256::digest(&body).into();
        if let Some(Cached { verdict, at }) = self.cache.lock().get(&key)
            && at.elapsed() < self.settings.ttl(verdict.as_ref())
        {
            return Ok(verdict.clone());
        }
        let request = Request::post(self.path.clone()).header(CONTENT_TYPE, "application/json").body(body)?;
        let response = tokio::time::timeout(self.settings.timeout.0, self.client.request(request)).await??;
        let verdict = chain::verdict(&response);
        let mut cache = self.cache.lock();
        if cache.len() >= limits::CACHED_VERDICTS_MAX {
            cache.clear();
        }
        cache.insert(key, Cached { verdict: verdict.clone(), at: Instant::now() });
        Ok(verdict)
    }
}
