//! Encryption at rest, in the stored format of kube-apiserver.
//!
//! Keys come from the [`Configuration`] that the operator gives, or else from the keyring that
//! Kontiki manages for Secrets. [`crate::rotation`] keeps the keyring in step with the other
//! servers. The API encrypts as its last step and decrypts as its first, so comparisons, size
//! limits and watch caches see only plain text.

pub mod inventory;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_auth::pki::encryption::configuration::Provider;
pub use kontiki_auth::pki::encryption::configuration::{Configuration, digest};
use kontiki_auth::pki::encryption::key::ENCRYPTED;
pub(crate) use kontiki_auth::pki::encryption::key::Key;
pub(crate) use kontiki_auth::pki::encryption::keyring::Keyring;
pub use kontiki_auth::pki::encryption::keyring::{FILE, create_key, is_on};
use kontiki_kinds::catalog::Kind;
use kontiki_schema::status::ApiError;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Precondition, Stored};
use crate::known::CoreResource;
use crate::limits;

/// The first data format that may contain encrypted values.
pub const FORMAT: u16 = 3;
/// A server that joins sends its [`digest`] under this name, among its settings.
pub const FLAG: &str = "encryption-provider-config";

/// A server's current keys. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Encryption {
    keys: watch::Sender<Arc<Keys>>,
    /// Problems that have been logged. One key may be missing for thousands of objects.
    reported: Arc<Mutex<BTreeSet<String>>>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Keys {
    given: Option<Configuration>,
    managed: Vec<Provider>,
    /// The file of the managed keys.
    file: String,
    /// The store's record of the managed keys, and its revision when these were derived from it.
    /// Writes depend on it, so that none with an old key lands after a rotation has passed over its
    /// object.
    pub fence: Option<(&'static str, i64)>,
    /// The key that Secrets must be written with, if this server lacks it.
    pub lacking: Option<String>,
    /// Some member may not read [`FORMAT`] yet.
    pub awaits_format: bool,
}

/// A value for the store, and what its write depends on.
pub(crate) type Sealed = (Bytes, Option<Precondition>);

impl Keys {
    pub(crate) fn new(given: Option<Configuration>, keyring: &Keyring, folder: &Path) -> Self {
        let file = folder.join(FILE).display().to_string();
        Self {
            given,
            managed: keyring.providers(),
            file,
            ..Self::default()
        }
    }

    /// Whether there is any key, so that values may be encrypted.
    pub(crate) fn any(&self) -> bool {
        self.managed.iter().any(Option::is_some)
            || self.given.as_ref().is_some_and(Configuration::has_keys)
    }

    fn given_providers(&self, kind: &Kind) -> Option<&[Provider]> {
        // Events are served in two groups, but stored once.
        let group = if kind.group == "events.k8s.io" {
            ""
        } else {
            &kind.group
        };
        self.given.as_ref()?.providers(group, &kind.resource)
    }

    fn is_managed(&self, kind: &Kind) -> bool {
        CoreResource::of(kind) == Some(CoreResource::Secrets)
            && self.given_providers(kind).is_none()
    }

    fn writer(&self, kind: &Kind) -> Option<&Key> {
        let providers = if self.is_managed(kind) {
            &self.managed[..]
        } else {
            self.given_providers(kind)?
        };
        providers.first()?.as_ref()
    }

    fn obstacle(&self, kind: &Kind) -> Option<String> {
        if self.is_managed(kind)
            && let Some(name) = &self.lacking
        {
            return Some(format!(
                "Secrets cannot be written until this server has the key {name:?} in {}",
                self.file
            ));
        }

        (self.awaits_format && self.writer(kind).is_some()).then(|| {
            format!(
                "{} cannot be encrypted while a server is down or runs an older release",
                kind.resource
            )
        })
    }

    fn seal(&self, kind: &Kind, path: &[u8], plain: Bytes) -> Sealed {
        let fence = match self.fence {
            Some((key, mod_revision)) if self.is_managed(kind) => Some(Precondition::At {
                key: key.into(),
                mod_revision,
            }),
            _ => None,
        };

        match self.writer(kind) {
            Some(key) => (key.encrypt(path, &plain).into(), fence),
            None => (plain, fence),
        }
    }

    fn open(&self, kind: &Kind, stored: &Stored) -> Result<Bytes, OpenError> {
        let given = self.given_providers(kind);
        if !stored.value.starts_with(ENCRYPTED.as_bytes()) {
            return match (given, &self.given) {
                (Some(providers), Some(Configuration { file, .. }))
                    if !providers.contains(&None) =>
                {
                    Err(OpenError::NotEncrypted {
                        file: file.clone(),
                        resource: kind.resource.clone(),
                    })
                }
                _ => Ok(stored.value.clone()),
            };
        }

        // The managed keys always read, so that a cluster can move on to a configuration of the
        // operator's.
        let keys = given.into_iter().flatten().chain(&self.managed).flatten();
        let mut named = keys.filter(|key| key.is_named_by(&stored.value)).peekable();
        let name = key_name(&stored.value).unwrap_or_default();
        let file = || self.file_for(kind).to_owned();
        if named.peek().is_none() {
            return Err(OpenError::MissingKey { name, file: file() });
        }

        let plain = named.find_map(|key| key.decrypt(&stored.key, &stored.value));
        plain
            .map(Bytes::from)
            .ok_or_else(|| OpenError::WrongKey { name, file: file() })
    }

    fn file_for(&self, kind: &Kind) -> &str {
        match &self.given {
            Some(given) if !self.is_managed(kind) => &given.file,
            _ => &self.file,
        }
    }
}

impl Encryption {
    pub(crate) fn set(&self, keys: Keys) {
        self.keys.send_if_modified(|present| {
            let differs = **present != keys;
            if differs {
                *present = Arc::new(keys);
            }
            differs
        });
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.keys.borrow().any()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Keys>> {
        self.keys.subscribe()
    }

    /// Encrypts the value for `path`, if its kind is to be encrypted.
    ///
    /// # Errors
    /// 503 if it cannot be encrypted yet.
    pub(crate) async fn seal(
        &self,
        kind: &Kind,
        path: &[u8],
        plain: Bytes,
    ) -> Result<Sealed, ApiError> {
        if self.keys.borrow().obstacle(kind).is_some() {
            // A key is usually on its way.
            let mut changes = self.subscribe();
            let cleared =
                async { drop(changes.wait_for(|keys| keys.obstacle(kind).is_none()).await) };
            let _ = tokio::time::timeout(limits::STORE_ATTEMPT_TIMEOUT, cleared).await;
        }

        let keys = self.keys.borrow().clone();
        match keys.obstacle(kind) {
            Some(why) => Err(ApiError::unavailable(why, 1)),
            None => Ok(keys.seal(kind, path, plain)),
        }
    }

    /// The plain text of a stored value, or why there is none.
    pub(crate) fn open(&self, kind: &Kind, stored: &Stored) -> Result<Bytes, OpenError> {
        let keys = self.keys.borrow().clone();
        keys.open(kind, stored).inspect_err(|why| self.report(why))
    }

    /// Like [`Self::open`], for a value whose loss is no error.
    pub(crate) fn try_open(&self, kind: &Kind, stored: &Stored) -> Option<Bytes> {
        let keys = self.keys.borrow().clone();
        keys.open(kind, stored).ok()
    }

    /// Whether a value is stored otherwise than it would be written now.
    pub(crate) fn is_stale(&self, kind: &Kind, stored: &Stored) -> bool {
        match self.keys.borrow().writer(kind) {
            Some(key) => !key.is_named_by(&stored.value),
            None => stored.value.starts_with(ENCRYPTED.as_bytes()),
        }
    }

    fn report(&self, why: &OpenError) {
        let mut reported = self.reported.lock();
        if reported.len() < limits::UNREADABLE_NAMED_MAX && reported.insert(why.to_string()) {
            tracing::error!("cannot read some stored objects, which are kept: {why}");
        }
    }
}

/// Why a stored value has no plain text. `file` is the one that should have the key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("it is not encrypted, and {file} has no provider identity for {resource}")]
    NotEncrypted { file: String, resource: String },
    #[error(
        "the encryption key {name:?} is missing from {file}: put it back from a backup or another server"
    )]
    MissingKey { name: String, file: String },
    #[error("the key {name:?} in {file} is wrong, or the value is damaged")]
    WrongKey { name: String, file: String },
}

/// The name of the key that has encrypted a value.
pub(crate) fn key_name(value: &[u8]) -> Option<String> {
    let name = value
        .strip_prefix(ENCRYPTED.as_bytes())?
        .split(|byte| *byte == b':')
        .nth(2)?;
    Some(String::from_utf8_lossy(&name[..name.len().min(limits::KEY_NAME_SIZE_MAX)]).into_owned())
}
