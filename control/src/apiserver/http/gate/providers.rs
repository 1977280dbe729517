//! Tokens of OpenID Connect providers, whose keys are fetched when a token needs them.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;

use kontiki_auth::authentication::jwks::{self, Keys};
use kontiki_auth::authentication::provider::{Issuer, Provider};
use kontiki_kinds::catalog::User;
use kontiki_schema::status::ApiError;
use kontiki_schema::views;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::Gate;
use crate::apiserver::http::backends::outgoing::OutgoingError;
use crate::{clock, limits};

#[derive(Debug)]
pub(crate) struct KnownProvider {
    provider: Provider,
    keys: Mutex<Arc<Keys>>,
    /// When the keys were last requested. Its lock makes sure that only one request does so at a
    /// time.
    requested: tokio::sync::Mutex<Option<Instant>>,
}

views! {
    /// OpenID Connect Discovery 1.0, section 3.
    ProviderMetadata {
        issuer "/issuer": &'a Value,
        jwks_uri "/jwks_uri": Option<&'a str>,
    }
}

/// Why a provider's keys cannot be fetched.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{url}: {error}")]
    Request { url: String, error: OutgoingError },
    #[error("no answer in time")]
    Timeout,
    #[error("the provider calls itself {0}")]
    OtherIssuer(Value),
    #[error("the provider names no jwks_uri")]
    NoKeys,
}

impl KnownProvider {
    pub(crate) fn new(provider: Provider) -> Self {
        let selector = provider.issuer.egress_selector_type.as_deref();
        if selector.is_some_and(|selector| !selector.is_empty()) {
            tracing::warn!(
                issuer = provider.issuer.url,
                "egressSelectorType is ignored: the server itself connects to the provider"
            );
        }

        Self {
            provider,
            keys: Mutex::default(),
            requested: tokio::sync::Mutex::default(),
        }
    }

    fn verify(&self, token: &str) -> Option<Value> {
        let keys = self.keys.lock().clone();
        keys.verify(token)
    }
}

impl Gate {
    /// The identity in a provider's token; `None` if no known provider claims to have issued it.
    ///
    /// # Errors
    /// 401 if the token is not valid.
    pub(crate) async fn foreign_user(&self, token: &str) -> Result<Option<User>, ApiError> {
        let providers = &self.providers;
        if providers.is_empty() {
            return Ok(None);
        }

        let issuer = jwks::claimed_issuer(token);
        let Some(known) = providers
            .iter()
            .find(|known| Some(&known.provider.issuer.url) == issuer.as_ref())
        else {
            return Ok(None);
        };

        let claims = match known.verify(token) {
            Some(claims) => claims,
            None => {
                // The provider may have rotated its keys.
                self.refresh(known, token).await;
                known.verify(token).ok_or_else(ApiError::unauthorized)?
            }
        };

        let user = known
            .provider
            .user(&claims, clock::unix_s())
            .map_err(|why| {
                tracing::info!(issuer = known.provider.issuer.url, why, "refused a token");
                ApiError::unauthorized()
            })?;
        Ok(Some(user))
    }

    /// Fetches the provider's keys, unless another request has just done so.
    async fn refresh(&self, known: &KnownProvider, token: &str) {
        // Held during the fetch, so that concurrent requests share its result.
        let mut requested = known.requested.lock().await;
        let is_recent = requested.is_some_and(|at| at.elapsed() < limits::PROVIDER_INTERVAL);
        if is_recent || known.verify(token).is_some() {
            return;
        }

        let fetched = tokio::time::timeout(
            limits::PROVIDER_TIMEOUT,
            self.fetch_keys(&known.provider.issuer),
        )
        .await;
        // Also after a failure, so that invalid tokens cannot flood the provider with requests.
        *requested = Some(Instant::now());

        match fetched.unwrap_or(Err(FetchError::Timeout)) {
            Ok(keys) => {
                if keys.verify(token).is_none() {
                    let issuer = &known.provider.issuer.url;
                    tracing::info!(
                        issuer,
                        ?keys,
                        "none of the provider's keys verifies a token"
                    );
                }
                *known.keys.lock() = Arc::new(keys);
            }
            Err(error) => tracing::warn!(
                issuer = known.provider.issuer.url,
                error = error.to_string(),
                "cannot get the provider's keys"
            ),
        }
    }

    async fn fetch_keys(&self, issuer: &Issuer) -> Result<Keys, FetchError> {
        let get = |url: String| async move {
            let answer = self
                .backends
                .get_json(
                    &url,
                    &issuer.certificate_authority,
                    limits::PROVIDER_ANSWER_SIZE_MAX,
                )
                .await;
            answer.map_err(|error| FetchError::Request { url, error })
        };

        let well_known = || {
            format!(
                "{}/.well-known/openid-configuration",
                issuer.url.trim_end_matches('/')
            )
        };
        let configuration = get(issuer.discovery_url.clone().unwrap_or_else(well_known)).await?;
        let configuration = ProviderMetadata(&configuration);

        // OpenID Connect Discovery 1.0, section 4.3: the issuers must be identical.
        let named = configuration.issuer();
        if *named != *issuer.url {
            return Err(FetchError::OtherIssuer(named.clone()));
        }

        let keys = configuration.jwks_uri().ok_or(FetchError::NoKeys)?;
        Ok(Keys::new(&get(keys.to_owned()).await?))
    }
}
