//! Calls authorization webhooks, and caches their verdicts.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::error::Error;

use kontiki_auth::authorization::chain::{Authorizer, Webhook};
use kontiki_auth::authorization::{Attributes, Decision, chain};
use kontiki_kinds::catalog::User;
use kontiki_schema::typed::authorization_v1::SubjectAccessReview;
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::review_webhook::{KubeconfigError, ReviewWebhook};
use crate::limits;

pub(crate) type Chain = Vec<Authorizer<WebhookClient>>;

pub(crate) struct WebhookClient {
    settings: Webhook,
    webhook: ReviewWebhook,
    /// The answers, by the hash of the review, whose size the caller controls.
    cache: Mutex<HashMap<[u8; 32], Cached>>,
}

/// What a webhook says about a request.
#[derive(Clone, Default)]
pub(crate) struct Opinion {
    /// `None` leaves it to the next authorizer.
    pub verdict: Option<Decision>,
    pub reason: Option<String>,
}

struct Cached {
    opinion: Opinion,
    at: Instant,
}

/// Reads the kubeconfigs of the webhooks.
///
/// # Errors
/// Which file is unusable, and why.
pub(crate) async fn connect(authorizers: &[Authorizer]) -> Result<Chain, KubeconfigError> {
    let mut chain = Vec::new();
    for authorizer in authorizers {
        chain.push(match authorizer {
            Authorizer::Node => Authorizer::Node,
            Authorizer::Rbac => Authorizer::Rbac,
            Authorizer::Webhook(settings) => {
                let webhook =
                    ReviewWebhook::open(&settings.connection_info.kube_config_file).await?;
                let client = WebhookClient {
                    settings: Webhook::clone(settings),
                    webhook,
                    cache: Mutex::default(),
                };
                Authorizer::Webhook(Box::new(client))
            }
        });
    }
    Ok(chain)
}

impl WebhookClient {
    pub(crate) async fn ask(&self, user: &User, request: &Attributes<'_>) -> Opinion {
        self.opinion(&chain::review(user, request)).await.unwrap_or_else(|error| {
            tracing::warn!(webhook = self.settings.name, %error, "an authorization webhook failed");
            Opinion { verdict: self.settings.on_failure(), reason: None }
        })
    }

    async fn opinion(&self, review: &Value) -> Result<Opinion, Box<dyn Error + Send + Sync>> {
        if !self.settings.matches(review)? {
            return Ok(Opinion::default());
        }

        let body = review.to_string().into_bytes();
        let key: [u8; 32] = Sha256::digest(&body).into();
        if let Some(Cached { opinion, at }) = self.cache.lock().get(&key)
            && at.elapsed() < self.settings.ttl(opinion.verdict.as_ref())
        {
            return Ok(opinion.clone());
        }

        let response = self.webhook.post(&body, self.settings.timeout.0).await?;
        let reason = SubjectAccessReview::of(&response).status().reason();
        let opinion = Opinion {
            verdict: chain::verdict(&response),
            reason: (!reason.is_empty()).then(|| reason.to_owned()),
        };

        let mut cache = self.cache.lock();
        if cache.len() >= limits::CACHED_VERDICTS_MAX {
            cache.clear();
        }
        cache.insert(
            key,
            Cached {
                opinion: opinion.clone(),
                at: Instant::now(),
            },
        );
        Ok(opinion)
    }
}
