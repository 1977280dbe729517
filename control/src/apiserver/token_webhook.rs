//! Calls the authentication webhook, and caches its verdicts.
//!
//! Anybody can send a token, and does so before waiting for a seat. So the calls in flight are
//! limited, and refused tokens are the first to leave the cache.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_auth::authentication::token::Issuer;
use kontiki_auth::authentication::webhook;
use kontiki_auth::authentication::webhook::{Accepted, TokenWebhook};
use kontiki_informers::json_request::RequestError;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;

use super::review_webhook::{KubeconfigError, ReviewWebhook};
use crate::limits;

pub(crate) struct TokenWebhookClient {
    settings: TokenWebhook,
    issuer: Issuer,
    webhook: ReviewWebhook,
    calls: Semaphore,
    /// The answers, by the hash of the review, so that no token is kept. Requests with the same
    /// token share one call.
    cache: Mutex<HashMap<[u8; 32], Arc<OnceCell<Cached>>>>,
}

struct Cached {
    verdict: Option<Accepted>,
    at: Instant,
}

impl TokenWebhookClient {
    /// # Errors
    /// Why the kubeconfig is unusable.
    pub(crate) async fn open(
        settings: &TokenWebhook,
        issuer: Issuer,
    ) -> Result<Self, KubeconfigError> {
        Ok(Self::new(
            settings.clone(),
            issuer,
            ReviewWebhook::open(&settings.kubeconfig).await?,
        ))
    }

    fn new(settings: TokenWebhook, issuer: Issuer, webhook: ReviewWebhook) -> Self {
        Self {
            settings,
            issuer,
            webhook,
            calls: Semaphore::new(limits::TOKEN_REVIEWS_AT_ONCE_MAX),
            cache: Mutex::default(),
        }
    }

    /// `None` if the token is not valid for any of `audiences`.
    ///
    /// # Errors
    /// If the webhook gives no verdict. That is not cached.
    pub(crate) async fn ask(
        &self,
        token: &str,
        audiences: &[&str],
    ) -> Result<Option<Accepted>, RequestError> {
        let review = self
            .settings
            .review(token, audiences)
            .to_string()
            .into_bytes();
        // Concurrent requests with the same token and audiences share one call.
        let entry = self.entry(Sha256::digest(&review).into());

        let call = || async {
            let _permit = self
                .calls
                .acquire()
                .await
                .expect("the semaphore is never closed");
            let answer = self
                .webhook
                .post(&review, limits::TOKEN_REVIEW_TIMEOUT)
                .await?;
            let verdict = webhook::verdict_at(&self.issuer, answer, audiences)
                .map_err(|why| RequestError::new(&why))?;
            Ok(Cached {
                verdict,
                at: Instant::now(),
            })
        };

        let cached =
            tokio::time::timeout(limits::TOKEN_REVIEW_TIMEOUT, entry.get_or_try_init(call)).await;
        let cached = cached.unwrap_or_else(|_| Err(RequestError::new("no answer in time")));
        let cached = cached
            .inspect_err(|error| tracing::warn!(%error, "the authentication webhook failed"))?;
        Ok(cached.verdict.clone())
    }

    /// A verdict that has not expired, or the place for a new one.
    fn entry(&self, key: [u8; 32]) -> Arc<OnceCell<Cached>> {
        let is_fresh = |cached: &Cached| cached.at.elapsed() < self.settings.cache_ttl;
        let mut cache = self.cache.lock();
        if let Some(entry) = cache
            .get(&key)
            .filter(|entry| entry.get().is_none_or(is_fresh))
        {
            return entry.clone();
        }

        if cache.len() >= limits::CACHED_VERDICTS_MAX {
            cache.retain(|_, entry| {
                entry
                    .get()
                    .is_some_and(|cached| cached.verdict.is_some() && is_fresh(cached))
            });
            // Otherwise each of the next tokens would scan the cache again.
            if cache.len() > limits::CACHED_VERDICTS_MAX * 3 / 4 {
                cache.clear();
            }
        }

        let entry = Arc::<OnceCell<Cached>>::default();
        cache.insert(key, entry.clone());
        entry
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use http::uri::PathAndQuery;
    use kontiki_informers::json_request::testing::client;

    use super::*;

    const TTL: Duration = Duration::from_secs(3600);

    /// A webhook that answers its calls with these codes and then accepts all tokens.
    fn webhook(
        codes: &'static [u16],
        cache_ttl: Duration,
    ) -> (TokenWebhookClient, impl Fn() -> usize) {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = calls.clone();
        let client = client(move |_| {
            let code = codes
                .get(counted.fetch_add(1, Ordering::Relaxed))
                .copied()
                .unwrap_or(200);
            Some((
                code,
                r#"{"status": {"authenticated": true, "user": {"username": "a"}}}"#.to_owned(),
            ))
        });
        let settings = TokenWebhook {
            kubeconfig: "".into(),
            version: "v1".to_owned(),
            cache_ttl,
        };
        let webhook = ReviewWebhook {
            client,
            path: PathAndQuery::from_static("/"),
        };
        (
            TokenWebhookClient::new(settings, Issuer::default(), webhook),
            move || calls.load(Ordering::Relaxed),
        )
    }

    async fn accepts(webhook: &TokenWebhookClient) -> Result<bool, RequestError> {
        Ok(webhook
            .ask("t", &[kontiki_auth::authentication::token::ISSUER])
            .await?
            .is_some())
    }

    #[tokio::test]
    async fn one_call_serves_a_token_until_its_verdict_expires() {
        for (ttl, expected) in [(TTL, 1), (Duration::ZERO, 2)] {
            let (webhook, calls) = webhook(&[], ttl);
            assert_eq!(
                tokio::join!(accepts(&webhook), accepts(&webhook)),
                (Ok(true), Ok(true))
            );
            assert_eq!((accepts(&webhook).await, calls()), (Ok(true), expected));
        }
    }

    #[tokio::test]
    async fn transient_failures_are_retried_and_no_failure_is_cached() {
        let (webhook, calls) = webhook(&[403, 429], TTL);
        let error = accepts(&webhook).await.unwrap_err().to_string();
        assert!(error.contains("403"), "{error}");
        assert_eq!(calls(), 1);
        assert_eq!((accepts(&webhook).await, calls()), (Ok(true), 3));
    }

    #[tokio::test]
    async fn a_flood_of_tokens_neither_grows_the_cache_nor_evicts_users() {
        let (webhook, calls) = webhook(&[], TTL);
        assert_eq!(accepts(&webhook).await, Ok(true));
        for number in 0..2 * limits::CACHED_VERDICTS_MAX {
            let mut key = [0; 32];
            key[..8].copy_from_slice(&(number as u64).to_le_bytes());
            assert!(
                webhook
                    .entry(key)
                    .set(Cached {
                        verdict: None,
                        at: Instant::now()
                    })
                    .is_ok()
            );
        }
        assert!(webhook.cache.lock().len() <= limits::CACHED_VERDICTS_MAX);
        assert_eq!((accepts(&webhook).await, calls()), (Ok(true), 1));
    }
}
