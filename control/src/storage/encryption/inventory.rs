//! Reads, decrypts and counts all objects of a store, without an API server:
//! `kontiki backup verify`.

use std::collections::BTreeMap;
use std::path::Path;

use kontiki_auth::pki::PkiError;
use kontiki_auth::pki::encryption::key::{ENCRYPTED, Key};
use kontiki_auth::pki::encryption::keyring::Keyring;
use serde::de::IgnoredAny;

use super::{Configuration, key_name};
use crate::limits::STORE_PAGE;
use crate::storage::{Storage, StoreFailure, Stored};

const REGISTRY: &str = "/registry/";

#[derive(Debug, thiserror::Error)]
pub enum InventoryError {
    #[error(transparent)]
    Keys(#[from] PkiError),
    #[error(transparent)]
    Store(#[from] StoreFailure),
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The readable objects, by resource.
    pub objects: BTreeMap<String, usize>,
    /// How many of them were encrypted.
    pub decrypted: usize,
    /// The objects whose encryption key is missing or wrong, by the name of that key.
    pub undecryptable: BTreeMap<String, usize>,
    /// The store's keys of the objects that are not JSON.
    pub malformed: Vec<String>,
}

impl Inventory {
    /// Decrypts with the keyring in `folder`, and with the keys that are `given`.
    ///
    /// # Errors
    /// When the keyring or the store cannot be read.
    pub async fn take(
        storage: &Storage,
        folder: &Path,
        given: Option<&Configuration>,
    ) -> Result<Self, InventoryError> {
        let mut keys = Keyring::read(folder)?.keys;
        let rules = given.iter().flat_map(|given| &given.rules);
        keys.extend(rules.flat_map(|rule| &rule.providers).flatten().cloned());

        let mut inventory = Self::default();
        let mut start = REGISTRY.to_owned();
        loop {
            let page = storage.range(REGISTRY, &start, STORE_PAGE, 0).await?;
            for stored in &page.items {
                inventory.add(stored, &keys);
            }

            match page.items.last() {
                Some(last) if page.remaining > 0 => {
                    start = format!("{}\0", String::from_utf8_lossy(&last.key))
                }
                _ => return Ok(inventory),
            }
        }
    }

    fn add(&mut self, stored: &Stored, keys: &[Key]) {
        let decrypted = keys
            .iter()
            .find_map(|key| key.decrypt(&stored.key, &stored.value));
        if decrypted.is_none() && stored.value.starts_with(ENCRYPTED.as_bytes()) {
            let name = key_name(&stored.value).unwrap_or_default();
            *self.undecryptable.entry(name).or_default() += 1;
            return;
        }

        let path = String::from_utf8_lossy(&stored.key);
        if serde_json::from_slice::<IgnoredAny>(decrypted.as_deref().unwrap_or(&stored.value))
            .is_err()
        {
            return self.malformed.push(path.into_owned());
        }

        self.decrypted += usize::from(decrypted.is_some());
        *self
            .objects
            .entry(resource(&path[REGISTRY.len()..]))
            .or_default() += 1;
    }
}

/// The name that kubectl takes, from a key in Kubernetes' layout.
fn resource(path: &str) -> String {
    let mut segments = path.split('/');
    match (
        segments.next().unwrap_or_default(),
        segments.next().unwrap_or_default(),
    ) {
        ("minions", _) => "nodes".to_owned(),
        ("controllers", _) => "replicationcontrollers".to_owned(),
        ("services", "endpoints") => "endpoints".to_owned(),
        (group, resource) if group.contains('.') => format!("{resource}.{group}"),
        (resource, _) => resource.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_counted_only_if_they_can_be_read() {
        let (known, lost) = (Key::generate(), Key::generate());
        let mut inventory = Inventory::default();
        for (path, key, text) in [
            ("/registry/minions/a", None, "{}"),
            ("/registry/example.com/widgets/default/a", None, "{}"),
            ("/registry/secrets/default/a", Some(&known), "{}"),
            ("/registry/secrets/default/b", Some(&lost), "{}"),
            ("/registry/pods/default/a", None, "{"),
        ] {
            let value = key.map_or(text.into(), |key| {
                key.encrypt(path.as_bytes(), text.as_bytes())
            });
            inventory.add(
                &Stored {
                    key: path.into(),
                    value: value.into(),
                    mod_revision: 1,
                },
                std::slice::from_ref(&known),
            );
        }

        let expected = Inventory {
            objects: ["nodes", "secrets", "widgets.example.com"]
                .map(|resource| (resource.to_owned(), 1))
                .into(),
            decrypted: 1,
            undecryptable: [(lost.name, 1)].into(),
            malformed: vec!["/registry/pods/default/a".to_owned()],
        };
        assert_eq!(inventory, expected);
    }
}
