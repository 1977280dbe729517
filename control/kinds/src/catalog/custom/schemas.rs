//! The schemas of all versions of a definition, served or not. Stored objects and the entries of
//! `managedFields` can be in any version.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_schema::structural::Schema;
use kontiki_schema::typed::apiextensions_v1 as v1;
use serde_json::Value;

/// The schemas, which the kinds of all versions share. A schema is parsed when it is first needed.
#[derive(Debug)]
pub(super) struct Schemas {
    /// The CustomResourceDefinition as JSON.
    definition: Bytes,
    /// The slots are in the order of `spec.versions`.
    slots: Vec<Slot>,
}

#[derive(Debug)]
struct Slot {
    api_version: String,
    schema: OnceLock<Arc<Schema>>,
}

impl Schemas {
    /// `api_versions` must be in the order of the definition's `spec.versions`.
    pub(super) fn new(definition: Bytes, api_versions: impl Iterator<Item = String>) -> Self {
        let slots = api_versions.map(|api_version| Slot {
            api_version,
            schema: OnceLock::new(),
        });
        Self {
            definition,
            slots: slots.collect(),
        }
    }

    /// Parses the definition, and returns its `spec.versions`.
    pub(super) fn versions(&self) -> Value {
        let mut definition: Value =
            serde_json::from_slice(&self.definition).expect("invariant: definitions are JSON");
        definition["spec"]["versions"].take()
    }

    /// Returns `None` for a version that the definition does not have.
    pub(super) fn get(&self, api_version: &str) -> Option<&Arc<Schema>> {
        let mut slots = self.slots.iter();
        let index = slots.position(|slot| slot.api_version == api_version)?;
        Some(self.slots[index].schema.get_or_init(|| self.parse(index)))
    }

    fn parse(&self, index: usize) -> Arc<Schema> {
        let versions = self.versions();
        let version = v1::CustomResourceDefinitionVersion::of(&versions[index]);
        // The schema was checked when the definition was written.
        Arc::new(Schema::parse(version.schema().open_apiv3_schema().json()).unwrap_or_default())
    }
}
