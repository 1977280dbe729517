//! Authenticates callers of the peer port: only members of this cluster are admitted. Knowing their
//! ids is not enough.
//!
//! With mutual TLS, the certificate decides. Otherwise a caller must own the key of the member it
//! claims to be (`keys`). An unknown key is verified by calling back: the process at the member's
//! peer URL must present the same key. The source address does not matter, because it may be
//! translated or shared with other processes and pods. A joiner, which does not know its id yet,
//! must be found at any member's peer URL, and gets the member list.
//!
//! This does not protect against a man in the middle, or against a process that takes a member's
//! address before its first start.

use std::sync::{Arc, OnceLock};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::dial::Dialer;
use super::handshake::{Caller, Refusal};
use super::keys::{KeyStatus, Keyring, PublicKey};
use super::slots::{Slot, Slots};
use super::{ANY_MEMBER, Identity, Service};
use crate::cluster::versions::Versions;
use crate::io::time::timeout;
use crate::limits::{PEER_KEY_LOOKUP_TIMEOUT, PEER_KEY_LOOKUPS_MAX};

/// Admission to the peer port. Presents this member's key from the start, but admits callers only
/// once [`Admission::open`].
pub struct Admission {
    dialer: Dialer,
    endpoint: OnceLock<Endpoint>,
    key_lookups: Semaphore,
    handshakes: Arc<Slots>,
}

/// What admitted callers reach.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) me: Identity,
    pub(super) service: Arc<dyn Service>,
}

impl Admission {
    pub fn new(dialer: Dialer) -> Arc<Self> {
        Arc::new(Self {
            dialer,
            endpoint: OnceLock::new(),
            key_lookups: Semaphore::new(PEER_KEY_LOOKUPS_MAX),
            handshakes: Arc::default(),
        })
    }

    /// Reserves a slot for a connection that is not admitted yet, as [`Slots::take`] does.
    pub(super) fn begin_handshake(&self, from: &str, close: CancellationToken) -> Option<Slot> {
        self.handshakes.take(from, close)
    }

    /// Admits members from now on.
    ///
    /// # Panics
    /// When called twice.
    pub fn open(&self, me: Identity, service: Arc<dyn Service>) {
        assert!(
            self.endpoint.set(Endpoint { me, service }).is_ok(),
            "a member starts once"
        );
    }

    pub(super) fn endpoint(&self) -> Option<&Endpoint> {
        self.endpoint.get()
    }

    pub(super) fn keys(&self) -> &Keyring {
        self.dialer.keys()
    }

    pub(super) fn versions(&self) -> Versions {
        self.dialer.versions()
    }

    /// Admits or rejects `caller`. `is_certified` means that TLS has verified its certificate.
    pub(super) async fn admit(
        &self,
        caller: &Caller,
        is_certified: bool,
    ) -> Result<&Endpoint, Refusal> {
        let endpoint = self.endpoint().ok_or(Refusal::Starting)?;
        let Endpoint { me, service } = endpoint;
        let Identity { cluster, member } = caller.identity;

        if caller.is_joiner() {
            let is_verified =
                is_certified || self.is_key_at(&caller.key, service.peer_urls(None)).await;
            return if is_verified {
                Ok(endpoint)
            } else {
                Err(Refusal::Unverified)
            };
        }

        if cluster != me.cluster {
            return Err(Refusal::OtherCluster);
        }
        if caller.to != me.member && caller.to != ANY_MEMBER {
            return Err(Refusal::OtherMember);
        }
        if service.is_removed(member) {
            return Err(Refusal::Removed);
        }
        if service.is_of_duplicate_cluster(member, is_certified) {
            return Err(Refusal::OtherCluster);
        }

        if is_certified {
            return Ok(endpoint);
        }
        match self.keys().check(member, &caller.key) {
            KeyStatus::Known => Ok(endpoint),
            KeyStatus::Mismatch => Err(Refusal::OtherKey),
            KeyStatus::New
                if self
                    .is_key_at(&caller.key, service.peer_urls(Some(member)))
                    .await =>
            {
                self.keys().learn(member, caller.key);
                Ok(endpoint)
            }
            KeyStatus::New => Err(Refusal::Unverified),
        }
    }

    /// Whether the process at one of `urls` presents `key`.
    async fn is_key_at(&self, key: &PublicKey, urls: impl Future<Output = Vec<String>>) -> bool {
        let lookup = async {
            let _permit = self.key_lookups.acquire().await.ok()?;
            let urls = urls.await;
            let mut keys: FuturesUnordered<_> =
                urls.iter().map(|url| self.dialer.key_at(url)).collect();
            while let Some(found) = keys.next().await {
                if found.is_ok_and(|found| found == *key) {
                    return Some(());
                }
            }
            None
        };
        matches!(timeout(PEER_KEY_LOOKUP_TIMEOUT, lookup).await, Ok(Some(())))
    }
}
