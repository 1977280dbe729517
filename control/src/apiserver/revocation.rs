//! Each API server's copy of the [revocations](kontiki_auth::authentication::revoked).
//!
//! It is loaded before the server listens, and follows the store by a watch. The [`records`] are no
//! API objects, so no role can change them.

pub(crate) mod joins;
pub mod records;

use std::sync::Arc;
use std::time::Duration;

use kontiki_api::mvccpb::event::EventType;
use kontiki_auth::authentication::certificate::Certificate;
use kontiki_auth::authentication::lineage::Lineage;
use kontiki_auth::authentication::revoked::Revoked;
use kontiki_schema::status::ApiError;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::storage::{Storage, StoreFailure, StoreWatch, WatchError};
use crate::{clock, limits};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Revocations(Arc<watch::Sender<Revoked>>);

impl Revocations {
    /// Waits until the store has answered. Returns the task that keeps the copy up to date until
    /// `shutdown`.
    pub(crate) async fn load(
        &self,
        storage: Storage,
        shutdown: CancellationToken,
    ) -> impl Future<Output = ()> + use<> {
        let this = self.clone();
        let mut opened = this.open(&storage).await;

        let following = async move {
            loop {
                let (mut watch, listed) = opened;
                let ended = this.follow(&mut watch, listed).await;
                tracing::debug!(%ended, "the watch on revoked certificates ended");
                storage.leave_endpoint_of(&watch);
                tokio::time::sleep(RETRY_INTERVAL).await;
                opened = this.open(&storage).await;
            }
        };
        async move {
            shutdown.run_until_cancelled(following).await;
        }
    }

    /// Returns a watch, and the revision up to which the copy has its events.
    async fn open(&self, storage: &Storage) -> (StoreWatch, i64) {
        loop {
            match self.try_open(storage).await {
                Ok(opened) => return opened,
                Err(failure) => {
                    tracing::debug!(%failure, "cannot read the revoked certificates, retrying")
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_open(&self, storage: &Storage) -> Result<(StoreWatch, i64), StoreFailure> {
        // The watch comes first, because one from a past revision starts with a delay.
        let mut watch = storage.changes(records::REVOKED, 0).await?;
        watch
            .next()
            .await
            .map_err(|ended| StoreFailure::Unavailable(ended.to_string()))?;

        let (revoked, revision) = records::revoked(storage).await?;
        self.0.send_replace(revoked);
        Ok((watch, revision))
    }

    async fn follow(&self, watch: &mut StoreWatch, listed: i64) -> WatchError {
        loop {
            let events = match watch.next().await {
                Ok(batch) => batch.events,
                Err(ended) => return ended,
            };

            for event in events {
                let is_put = event.r#type() == EventType::Put;
                let Some(kv) = event.kv.filter(|kv| kv.mod_revision > listed) else {
                    continue;
                };
                self.0.send_modify(|revoked| {
                    records::apply(revoked, &kv.key, is_put.then_some(&kv.value[..]))
                });
            }
        }
    }

    /// The current epoch of a node's name, as far as this server has heard.
    pub(crate) fn node_epoch(&self, node: &str) -> u64 {
        self.0.borrow().node_epoch(node)
    }

    /// The same for a user's name.
    pub(crate) fn user_epoch(&self, user: &str) -> u64 {
        self.0.borrow().user_epoch(user)
    }

    /// # Errors
    /// 401 if a certificate or a user behind the credential has been revoked.
    pub(crate) fn check_lineage(&self, lineage: &Lineage) -> Result<(), ApiError> {
        self.0.borrow().check_lineage(lineage)
    }

    /// See [`Revoked::check_foreign_token`].
    pub(crate) fn check_foreign_token(&self, user: &str, token: &str) -> Result<Lineage, ApiError> {
        self.0.borrow().check_foreign_token(user, token)
    }

    /// Waits until the revocations satisfy `condition`.
    pub(crate) async fn wait_for(&self, condition: impl FnMut(&Revoked) -> bool) {
        // It cannot fail, since the sender is ours.
        let _ = self.0.subscribe().wait_for(condition).await;
    }

    /// TLS checks the expiry too, but a connection or a resumed session may outlive it.
    ///
    /// # Errors
    /// 401 if the certificate is revoked or has expired.
    pub(crate) fn check(&self, certificate: &Certificate, now_s: u64) -> Result<(), ApiError> {
        self.0.borrow().check(certificate)?;
        if certificate.expires_s < now_s {
            return Err(ApiError::new(
                401,
                "Unauthorized",
                "the certificate has expired",
            ));
        }
        Ok(())
    }

    /// Waits until a valid certificate is revoked or expires. One that is invalid already has
    /// nothing open, and its holder is to learn why.
    pub(crate) async fn ended(&self, certificate: &Certificate) {
        let revoked = async {
            self.wait_for(|revoked| revoked.check(certificate).is_ok())
                .await;
            self.wait_for(|revoked| revoked.check(certificate).is_err())
                .await;
        };

        let left = certificate.expires_s.checked_sub(clock::unix_s());
        let _ = tokio::time::timeout(
            left.map_or(Duration::MAX, |left| Duration::from_secs(left + 1)),
            revoked,
        )
        .await;
    }
}

/// Deletes the records of expired certificates. The timer runs across terms, which may all be
/// shorter.
pub(crate) async fn collect(
    storage: Storage,
    leadership: watch::Receiver<bool>,
    shutdown: CancellationToken,
) {
    let work = async {
        loop {
            // Sleeps first: a machine that has just started may not know the time yet.
            tokio::time::sleep(limits::RECORD_COLLECTION_INTERVAL).await;
            let leads = *leadership.borrow();
            if leads && let Err(failure) = records::collect(&storage, clock::unix_s()).await {
                tracing::debug!(%failure, "cannot collect the records of expired certificates");
            }
        }
    };
    shutdown.run_until_cancelled(work).await;
}
