//! The schemas of all versions of a definition, served or not. Stored objects and the entries of
//! `managedFields` can be in any version.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_schema::structural::Schema;
use kontiki_schema::typed::apiextensions_v1 as v1;
use serde_json::{Value, json};

const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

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

        let mut definition = v1::CustomResourceDefinition::edit(&mut definition);
        let mut spec = definition.spec();

        // A definition that was made through `v1beta1` has this setting, and may have no schema.
        if spec.view().preserve_unknown_fields() {
            for mut version in spec.versions().iter_mut() {
                let mut schema = version.schema().create();
                let mut root = schema.open_apiv3_schema().create();
                root.type_().set("object");
                if let Some(root) = root.json_mut() {
                    preserve_unknown_fields(root);
                }
                root.nullable().set(false);
            }
        }
        spec.versions().take()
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
        let root = version.schema().open_apiv3_schema().json();

        // Only a definition from `v1beta1` can have a schema that does not parse.
        let parsed =
            Schema::parse(root).or_else(|_| Schema::parse(&json!({PRESERVE: root[PRESERVE]})));
        Arc::new(parsed.unwrap_or_default())
    }
}

/// Changes a schema so that neither a field nor a null is pruned, at any depth.
fn preserve_unknown_fields(schema: &mut Value) {
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    schema.insert(PRESERVE.to_owned(), true.into());
    schema.insert("nullable".to_owned(), true.into());
    // Values that no schema describes would be pruned.
    if schema.get("additionalProperties") == Some(&true.into()) {
        schema.shift_remove("additionalProperties");
    }

    for (keyword, value) in schema {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(properties)) => {
                properties.values_mut().for_each(preserve_unknown_fields);
            }
            ("additionalProperties" | "items", inner) => preserve_unknown_fields(inner),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_schema::structural::prune;

    use super::*;

    #[test]
    fn a_definition_that_preserves_unknown_fields_prunes_nothing() {
        let object =
            json!({"spec": {"known": [{"a": 1}], "free": {"b": {"c": 2}}, "other": 3}, "d": 4});
        let spec = json!({"properties": {
            "known": {"items": {"type": "object"}},
            "free": {"additionalProperties": true},
        }});

        for (preserves, schema) in [true, false].into_iter().flat_map(|preserves| {
            let schemas = [
                Value::Null,
                json!({"properties": {"spec": spec}}),
                json!({"items": [{}]}),
            ];
            schemas.map(|schema| (preserves, schema))
        }) {
            let versions = json!([{"name": "v1", "schema": {"openAPIV3Schema": schema}}]);
            let definition =
                json!({"spec": {"preserveUnknownFields": preserves, "versions": versions}});
            let schemas = Schemas::new(
                definition.to_string().into(),
                ["a/v1".to_owned()].into_iter(),
            );

            let pruned = prune(&mut object.clone(), schemas.get("a/v1").unwrap());

            assert_eq!(pruned.is_empty(), preserves, "{schema}: {pruned:?}");
        }
    }
}
