//! The schemas of all versions of a definition, served or not. Stored objects and the entries of
//! `managedFields` can be in any of them.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_schema::structural::Schema;
use kontiki_schema::typed::apiextensions_v1 as v1;
use serde_json::Value;

/// Shared by the versions. A schema is parsed when it is first needed.
#[derive(Debug)]
pub(super) struct Schemas {
    /// The CustomResourceDefinition as JSON.
    definition: Bytes,
    /// The schemas are in the order of `spec.versions`.
    by_api_version: Vec<(String, OnceLock<Arc<Schema>>)>,
}

impl Schemas {
    pub(super) fn new(definition: Bytes, api_versions: impl Iterator<Item = String>) -> Self {
        Self {
            definition,
            by_api_version: api_versions.map(|name| (name, OnceLock::new())).collect(),
        }
    }

    /// `spec.versions`.
    pub(super) fn versions(&self) -> Value {
        let mut definition: Value =
            serde_json::from_slice(&self.definition).expect("definitions are JSON");
        definition["spec"]["versions"].take()
    }

    /// `None` for a version that the definition does not have.
    pub(super) fn get(&self, api_version: &str) -> Option<&Arc<Schema>> {
        let mut all = self.by_api_version.iter().enumerate();
        let (at, (_, schema)) = all.find(|(_, (name, _))| name == api_version)?;

        Some(schema.get_or_init(|| {
            let versions = self.versions();
            let version = v1::CustomResourceDefinitionVersion::of(&versions[at]);
            // Checked when the definition was written.
            Arc::new(Schema::parse(version.schema().open_apiv3_schema().json()).unwrap_or_default())
        }))
    }
}
