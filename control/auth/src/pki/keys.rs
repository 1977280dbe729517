//! All secret keys that the servers of a cluster share, as files and as sent to joining servers.

#![allow(clippy::disallowed_methods)]

use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::ca::CaKeyPair;
use super::cluster_keys::{ClusterKeys, read};
use super::encryption::keyring::Keyring;
use super::{PkiError, write_private};

pub(super) const STORE_CA_CERT: &str = "store-ca.crt";
pub(super) const STORE_CA_KEY: &str = "store-ca.key";
pub(super) const STORE_CA_NAME: &str = "kontiki-store-ca";

/// Both CAs, the ServiceAccount signing key and the encryption keys. They give full control of the
/// cluster.
#[derive(Clone, Serialize, Deserialize)]
pub struct ServerKeys {
    pub(super) cluster: ClusterKeys,
    pub(super) store: CaKeyPair,
    /// An EncryptionConfiguration, if the cluster has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encryption: Option<String>,
}

impl fmt::Debug for ServerKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerKeys").finish_non_exhaustive()
    }
}

impl ServerKeys {
    /// Reads the keys in a folder. `None` unless they are complete.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub fn read(folder: &Path) -> Result<Option<Self>, PkiError> {
        let Some((cluster, store)) = ClusterKeys::cached(folder)?.zip(store_keys(folder)?) else {
            return Ok(None);
        };
        Ok(Some(Self {
            cluster,
            store,
            encryption: encryption_keys(folder)?,
        }))
    }

    /// Reads the keys in a folder, and creates the missing ones.
    ///
    /// # Errors
    /// When the folder cannot be read or written.
    pub fn open(folder: &Path) -> Result<Self, PkiError> {
        if let Some(keys) = Self::read(folder)? {
            return Ok(keys);
        }

        let cluster = ClusterKeys::cached(folder)?.map_or_else(ClusterKeys::create, Ok)?;
        let store = store_keys(folder)?.map_or_else(|| CaKeyPair::create(STORE_CA_NAME), Ok)?;
        let keys = Self {
            cluster,
            store,
            encryption: encryption_keys(folder)?,
        };
        keys.write(folder)?;
        Ok(keys)
    }

    /// Writes the keys, readable by the owner only.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub fn write(&self, folder: &Path) -> Result<(), PkiError> {
        let received = self
            .encryption
            .as_deref()
            .map(Keyring::parse)
            .transpose()
            .map_err(PkiError::Encryption)?;
        let mut keyring = received.unwrap_or_default();
        // An encryption key is never overwritten: it may be the last one for some backup.
        keyring.add(Keyring::read(folder)?.keys);
        keyring.write(folder)?;

        self.cluster.cache(folder)?;
        write_private(&folder.join(STORE_CA_CERT), &self.store.cert)?;
        write_private(&folder.join(STORE_CA_KEY), &self.store.key)
    }
}

/// Copies the cluster's keys from the folder where format 1 cached them, unless `folder` has its
/// own.
///
/// # Errors
/// When a folder cannot be read or written.
pub fn adopt_keys(old: &Path, folder: &Path) -> Result<(), PkiError> {
    match (ClusterKeys::cached(old)?, ClusterKeys::cached(folder)?) {
        (Some(keys), None) => keys.cache(folder),
        _ => Ok(()),
    }
}

fn encryption_keys(folder: &Path) -> Result<Option<String>, PkiError> {
    let keyring = Keyring::read(folder)?;
    Ok((!keyring.keys.is_empty()).then(|| keyring.text()))
}

pub(super) fn store_keys(folder: &Path) -> Result<Option<CaKeyPair>, PkiError> {
    let pair = read(folder, STORE_CA_CERT)?.zip(read(folder, STORE_CA_KEY)?);
    Ok(pair.map(|(cert, key)| CaKeyPair { cert, key }))
}

/// Creates a folder that only its owner can access, or restricts an existing one.
pub fn private_folder(folder: &Path) -> Result<(), PkiError> {
    let failed = |source| PkiError::File {
        path: folder.to_owned(),
        source,
    };
    kontiki_data_dir::durable::create_dir(folder).map_err(failed)?;
    std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o700)).map_err(failed)
}
