//! The store's own CA, which signs certificates of its members and clients. A node's certificate
//! therefore gives no access to the store.
//!
//! Its key exists only in the `pki` folder of each server: the first server creates it, others
//! receive it when they join. The store reloads changed certificate files, so a renewal only writes
//! a file.

#![allow(clippy::disallowed_methods)]

mod authority;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{ExtendedKeyUsagePurpose, KeyPair};

pub use self::authority::StoreAuthority;
use super::ca::{CertificateAuthority, Subject};
use super::keys::{STORE_CA_CERT, STORE_CA_KEY, ServerKeys, store_keys};
use super::{Identity, PkiError, renewal_time, write_private};

/// Common name of members' certificates, the only one accepted on the peer port.
pub const MEMBER_NAME: &str = "kontiki-store-member";
/// With authentication enabled, the store takes the common name as the user; this one is its
/// superuser.
const CLIENT_NAME: &str = "root";

const KEY_HEADER: &str = "-----BEGIN PRIVATE KEY-----";

/// Issues the store's certificates on one server.
#[derive(Debug)]
pub struct StorePki {
    folder: PathBuf,
    lifetime: Duration,
}

/// The store's certificate files. Each `.pem` holds a chain and its key, so that both are replaced
/// at once. `authority` is the CA certificate.
#[derive(Clone, Debug)]
pub struct StoreFiles {
    pub authority: PathBuf,
    pub member: PathBuf,
    pub client: PathBuf,
}

impl StoreFiles {
    pub fn in_folder(folder: &Path) -> Self {
        Self {
            authority: folder.join(STORE_CA_CERT),
            member: folder.join("store-member.pem"),
            client: folder.join("store-client.pem"),
        }
    }
}

impl StorePki {
    /// Uses the keys in `folder`.
    ///
    /// # Errors
    /// When the keys are invalid.
    pub fn new(keys: &ServerKeys, folder: &Path, lifetime: Duration) -> Result<Self, PkiError> {
        // Only to fail early on invalid keys: `write` reads them from the folder.
        CertificateAuthority::new(&keys.store, "", lifetime)?;
        Ok(Self {
            folder: folder.to_owned(),
            lifetime,
        })
    }

    pub fn files(&self) -> StoreFiles {
        StoreFiles::in_folder(&self.folder)
    }

    /// Writes a new member certificate for these names and addresses. Returns when to renew it.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write_member(
        &self,
        names: &[String],
        addresses: &[IpAddr],
    ) -> Result<SystemTime, PkiError> {
        let usages = &[
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let subject = Subject {
            name: MEMBER_NAME,
            dns_names: names,
            addresses,
            usages,
            ..Subject::default()
        };
        self.write(&self.files().member, &subject)
    }

    /// Writes a new certificate for clients such as `etcdctl`. Returns when to renew it.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write_client(&self) -> Result<SystemTime, PkiError> {
        let usages = &[ExtendedKeyUsagePurpose::ClientAuth];
        let subject = Subject {
            name: CLIENT_NAME,
            usages,
            ..Subject::default()
        };
        self.write(&self.files().client, &subject)
    }

    /// Keeps the key: the store and `etcdctl` read the file twice, for certificate and key, and a
    /// renewal may happen in between.
    fn write(&self, path: &Path, subject: &Subject<'_>) -> Result<SystemTime, PkiError> {
        // A missing or damaged file gets a new key.
        let present = std::fs::read_to_string(path).unwrap_or_default();
        let key = present
            .find(KEY_HEADER)
            .and_then(|at| KeyPair::from_pem(&present[at..]).ok());
        let key = key.map_or_else(KeyPair::generate, Ok)?;

        // Read each time, because a rotation replaces it.
        let ca = store_keys(&self.folder)?.ok_or(PkiError::Incomplete(STORE_CA_KEY))?;
        let Identity { cert_pem, key_pem } =
            CertificateAuthority::new(&ca, "", self.lifetime)?.certify(subject, &key)?;
        write_private(path, &format!("{cert_pem}{key_pem}"))?;
        renewal_time(&cert_pem)
    }
}
