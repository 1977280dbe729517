//! Opens authenticated connections to other members.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::handshake::{self, greet};
use super::keys::{KeyStatus, Keyring, PublicKey};
use super::{ANY_MEMBER, Identity, Lane};
use crate::cluster::versions::Versions;
use crate::ids::MemberId;
use crate::io::network::{Network, Stream};

/// Opens connections to members; clones are cheap.
#[derive(Clone)]
pub struct Dialer {
    network: Arc<dyn Network>,
    keys: Arc<Keyring>,
    versions: Arc<Mutex<Versions>>,
}

impl Dialer {
    pub fn new(network: Arc<dyn Network>, keys: Arc<Keyring>) -> Self {
        Self {
            network,
            keys,
            versions: Arc::new(Mutex::new(Versions::CURRENT)),
        }
    }

    #[must_use]
    pub fn with_versions(self, versions: Versions) -> Self {
        Self {
            versions: Arc::new(Mutex::new(versions)),
            ..self
        }
    }

    /// What this member announces to others.
    pub fn versions(&self) -> Versions {
        *self.versions.lock()
    }

    /// Announces a newer data format on all future connections.
    pub fn set_format(&self, format: u16) {
        self.versions.lock().format = format;
    }

    pub fn network(&self) -> &dyn Network {
        &*self.network
    }

    pub fn keys(&self) -> &Arc<Keyring> {
        &self.keys
    }

    /// Connects to `to` at `url` as `me`. Without certificates, `to` must present the key it had
    /// before, because only members may receive log entries and snapshots. Also returns what `to`
    /// has announced.
    pub(super) async fn connect(
        &self,
        url: &str,
        (me, to, lane): (Identity, MemberId, Lane),
    ) -> io::Result<(Box<dyn Stream>, Versions)> {
        let mut stream = self.network.connect(url).await?;
        let greeting = greet(&mut stream, self.versions()).await?;

        let is_by_key = to != ANY_MEMBER && !self.network.is_certified(url);
        if is_by_key && self.keys.check(to, &greeting.key) == KeyStatus::Mismatch {
            // If it is that member after the loss of its data, this is how it learns of its
            // cluster.
            let _ = handshake::introduce(&mut stream, &greeting, &self.keys, (me, to, lane)).await;
            let reason = format!("the process at {url} does not have the key of member {to}");
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }

        handshake::negotiate(self.versions(), greeting.versions())?;
        handshake::introduce(&mut stream, &greeting, &self.keys, (me, to, lane)).await?;
        if is_by_key {
            self.keys.learn(to, greeting.key);
        }
        Ok((stream, greeting.versions()))
    }

    /// The key that the process at `url` presents.
    pub(super) async fn key_at(&self, url: &str) -> io::Result<PublicKey> {
        Ok(
            greet(&mut self.network.connect(url).await?, self.versions())
                .await?
                .key,
        )
    }
}
