//! The keys that Kontiki manages for Secrets, in a server's `pki` folder.
//!
//! They are kept twice. An operator who puts a lost `encryption.yaml` back overwrites the key that
//! the server has made in the meantime, and the copy saves the Secrets that were written with that
//! one.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use kontiki_encodings::{bytes, text};
use kontiki_schema::yaml;
use serde_json::json;

use super::configuration::{API_VERSION, Configuration, KIND, Provider};
use super::key::Key;
use crate::pki::{PkiError, private_folder, write_private};

pub const FILE: &str = "encryption.yaml";
const COPY: &str = "encryption-copy.yaml";

/// Changes whenever one of the keyring's files does, and is cheaper than reading them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamp([Option<FileStamp>; 2]);

#[derive(Clone, Debug, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    size: u64,
    /// Unlike the time of modification, `cp -p` cannot set this back.
    changed_s: i64,
    changed_ns: i64,
}

impl Stamp {
    /// Take it before the keyring is read, so that a change in between is not missed.
    pub fn of(folder: &Path) -> Self {
        Self([FILE, COPY].map(|name| {
            let metadata = std::fs::metadata(folder.join(name)).ok()?;
            Some(FileStamp {
                inode: metadata.ino(),
                size: metadata.size(),
                changed_s: metadata.ctime(),
                changed_ns: metadata.ctime_nsec(),
            })
        }))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyring {
    /// The name of the key that encrypts. Without one, Secrets are written as plain text.
    pub primary: Option<String>,
    pub keys: Vec<Key>,
}

impl Keyring {
    /// The keys of both files.
    pub fn read(folder: &Path) -> Result<Self, PkiError> {
        let mut keyring = Self::read_file(&folder.join(FILE))?;
        let copy = Self::read_file(&folder.join(COPY))?;
        keyring.primary = keyring.primary.or(copy.primary);
        keyring.add(copy.keys);
        Ok(keyring)
    }

    fn read_file(path: &Path) -> Result<Self, PkiError> {
        let parse = |text: String| Self::parse(&text).map_err(io::Error::other);
        match std::fs::read(path).and_then(text::decode).and_then(parse) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            read => read.map_err(|source| PkiError::File {
                path: path.to_owned(),
                source,
            }),
        }
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        let configuration = Configuration::parse(FILE, text)?;
        match &configuration.rules[..] {
            [rule] if rule.resource == "secrets" && rule.group.is_empty() => Ok(Self {
                primary: rule.providers[0].as_ref().map(|key| key.name.clone()),
                keys: rule.providers.iter().flatten().cloned().collect(),
            }),
            _ => Err("this file is only for secrets: give other configurations to --encryption-provider-config".into()),
        }
    }

    /// Writes the files that differ. A cluster that has never had a key gets none.
    pub fn write(&self, folder: &Path) -> Result<(), PkiError> {
        if self.keys.is_empty() {
            return Ok(());
        }

        let text = self.text();
        for path in [COPY, FILE].map(|name| folder.join(name)) {
            if !std::fs::read(&path).is_ok_and(|present| present == text.as_bytes()) {
                private_folder(folder)?;
                write_private(&path, &text)?;
            }
        }
        Ok(())
    }

    /// Writes the keyring as an EncryptionConfiguration.
    pub fn text(&self) -> String {
        let entry = |provider: &Provider| match provider {
            Some(key) => {
                json!({key.cipher.name(): {"keys": [{"name": key.name, "secret": bytes::encode(key.secret())}]}})
            }
            None => json!({"identity": {}}),
        };

        let providers: Vec<_> = self.providers().iter().map(entry).collect();
        let resources = json!([{"resources": ["secrets"], "providers": providers}]);
        yaml::to_string(&json!({"apiVersion": API_VERSION, "kind": KIND, "resources": resources}))
    }

    /// The primary comes first, because the first provider encrypts. `identity` is always included,
    /// so that plain Secrets stay readable.
    pub fn providers(&self) -> Vec<Provider> {
        let mut providers: Vec<_> = self.keys.iter().cloned().map(Some).chain([None]).collect();
        let name = |provider: &Provider| provider.as_ref().map(|key| key.name.clone());
        providers.sort_by_key(|provider| {
            (
                name(provider) != self.primary,
                provider.is_none(),
                name(provider),
            )
        });
        providers
    }

    pub fn has(&self, name: &str) -> bool {
        self.keys.iter().any(|key| key.name == name)
    }

    pub fn add(&mut self, keys: impl IntoIterator<Item = Key>) {
        for key in keys {
            if !self.keys.contains(&key) {
                self.keys.push(key);
            }
        }
    }
}

/// Gives a new cluster its key, unless an earlier attempt has.
///
/// # Errors
/// When the `pki` folder cannot be read or written.
pub fn create_key(folder: &Path) -> Result<(), PkiError> {
    let mut keyring = Keyring::read(folder)?;
    if keyring.primary.is_none() {
        let key = Key::generate();
        keyring.primary = Some(key.name.clone());
        keyring.add([key]);
    }
    keyring.write(folder)
}

/// Whether the keys in a `pki` folder encrypt Secrets.
///
/// # Errors
/// When they cannot be read.
pub fn is_on(folder: &Path) -> Result<bool, PkiError> {
    Ok(Keyring::read(folder)?.primary.is_some())
}
