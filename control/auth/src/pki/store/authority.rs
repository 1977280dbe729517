//! Replaces the store's CA in one server's folder. Each step can be repeated, also after a crash in
//! its middle.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_tls::x509;

use super::{StoreFiles, StorePki};
use crate::pki::ca::CaKeyPair;
use crate::pki::cluster_keys::read;
use crate::pki::keys::{STORE_CA_CERT, STORE_CA_KEY, STORE_CA_NAME, store_keys};
use crate::pki::{PkiError, pem, write_private};

/// The certificate and the key of the CA that is not in use yet.
const NEXT: &str = "store-ca-next.pem";

/// CAs are named by their fingerprints.
#[derive(Clone, Debug)]
pub struct StoreAuthority {
    folder: PathBuf,
    lifetime: Duration,
}

impl StoreAuthority {
    pub fn new(folder: &Path, lifetime: Duration) -> Self {
        Self {
            folder: folder.to_owned(),
            lifetime,
        }
    }

    /// Makes the next CA, and returns its name.
    pub fn create_next(&self) -> Result<String, PkiError> {
        let (CaKeyPair { cert, key }, _) = CaKeyPair::succeed(STORE_CA_NAME, &self.issuing()?)?;
        self.import(&format!("{cert}{key}"))?;
        Ok(pem::id(&cert))
    }

    /// The certificate and the key of this CA, if they are here.
    pub fn export(&self, name: &str) -> Option<String> {
        self.find(name).ok().map(|pair| pair.cert + &pair.key)
    }

    pub fn import(&self, text: &str) -> Result<(), PkiError> {
        write_private(&self.folder.join(NEXT), text)
    }

    pub fn trust(&self, name: &str) -> Result<(), PkiError> {
        let trusted = self.files()?.cert;
        let new = self.find(name)?.cert;
        if trusted.contains(&new) {
            Ok(())
        } else {
            self.update(STORE_CA_CERT, &(trusted + &new))
        }
    }

    /// Reissues the certificates of the member and of clients. Connections stay open, so there is
    /// no election.
    pub fn issue_with(&self, name: &str) -> Result<(), PkiError> {
        let new = self.find(name)?;
        self.update(STORE_CA_KEY, &new.key)?;

        let files = StoreFiles::in_folder(&self.folder);
        let text = |path: &Path| {
            std::fs::read_to_string(path).map_err(|source| PkiError::File {
                path: path.to_owned(),
                source,
            })
        };
        let pki = StorePki {
            folder: self.folder.clone(),
            lifetime: self.lifetime,
        };
        let member = text(&files.member)?;

        // Each chain ends with its CA.
        if !member.contains(&new.cert) {
            let names = x509::read_first(member.as_bytes(), |certificate| certificate.names);
            let names = names.ok_or(PkiError::Unreadable)?;
            pki.write_member(&names.dns_names, &names.addresses)?;
        }
        if !text(&files.client)?.contains(&new.cert) {
            pki.write_client()?;
        }
        Ok(())
    }

    pub fn retire_others(&self) -> Result<(), PkiError> {
        self.update(STORE_CA_CERT, &self.issuing()?.cert)?;
        // It only repeats the CA in use.
        let _ = std::fs::remove_file(self.folder.join(NEXT));
        Ok(())
    }

    fn files(&self) -> Result<CaKeyPair, PkiError> {
        store_keys(&self.folder)?.ok_or(PkiError::Incomplete(STORE_CA_KEY))
    }

    fn issuing(&self) -> Result<CaKeyPair, PkiError> {
        pem::issuing(&self.files()?).ok_or(PkiError::Unreadable)
    }

    fn find(&self, name: &str) -> Result<CaKeyPair, PkiError> {
        let next = read(&self.folder, NEXT)?
            .and_then(|text| <[String; 2]>::try_from(pem::blocks(&text)).ok());
        let mut pairs = next
            .map(|[cert, key]| CaKeyPair { cert, key })
            .into_iter()
            .chain([self.issuing()?]);
        pairs
            .find(|pair| pem::id(&pair.cert) == name)
            .ok_or(PkiError::Incomplete(NEXT))
    }

    fn update(&self, file: &str, text: &str) -> Result<(), PkiError> {
        if read(&self.folder, file)?.as_deref() == Some(text) {
            return Ok(());
        }
        write_private(&self.folder.join(file), text)
    }
}
