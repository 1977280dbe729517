//! The schemas of the built-in types, which `xtask/openapi-generator` writes to `built_in.json`.
//!
//! The file stays text in the program's image. A document parses only the schemas that it needs.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use kontiki_schema::Gvk;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::components::REFERENCE;

pub(super) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

const IS_GENERATED: &str = "built_in.json is as its generator wrote it";

static INDEX: LazyLock<Index<'static>> =
    LazyLock::new(|| serde_json::from_str(include_str!("built_in.json")).expect(IS_GENERATED));

#[derive(Deserialize)]
struct Index<'a> {
    /// The name of a kind's schema, by `GROUP/VERSION/KIND`.
    #[serde(borrow)]
    kinds: BTreeMap<&'a str, &'a str>,
    #[serde(borrow)]
    schemas: BTreeMap<&'a str, &'a RawValue>,
}

/// `None` for a kind that is not built in.
pub(super) fn schema_name(gvk: &Gvk) -> Option<&'static str> {
    let key = format!("{}/{}/{}", gvk.group, gvk.version, gvk.kind);
    INDEX.kinds.get(key.as_str()).copied()
}

pub(super) fn has_schema(name: &str) -> bool {
    INDEX.schemas.contains_key(name)
}

/// The schemas with these names, and all that they refer to.
pub(super) fn schemas<'a>(names: impl Iterator<Item = &'a str>) -> Map<String, Value> {
    let mut pending: Vec<_> = names.map(str::to_owned).collect();
    let mut schemas = BTreeMap::new();

    while let Some(name) = pending.pop() {
        schemas.entry(name).or_insert_with_key(|name| {
            let text = INDEX.schemas.get(name.as_str()).expect(IS_GENERATED).get();
            let schema = serde_json::from_str(text).expect(IS_GENERATED);
            collect_references(&schema, &mut pending);
            schema
        });
    }
    schemas.into_iter().collect()
}

fn collect_references(schema: &Value, names: &mut Vec<String>) {
    match schema {
        Value::Object(fields) => {
            // JSONSchemaProps has a property of this name, whose value is no string.
            let reference = fields.get("$ref").and_then(Value::as_str);
            names.extend(
                reference
                    .and_then(|target| target.strip_prefix(REFERENCE))
                    .map(str::to_owned),
            );
            fields
                .values()
                .for_each(|field| collect_references(field, names));
        }
        Value::Array(items) => items
            .iter()
            .for_each(|item| collect_references(item, names)),
        _ => {}
    }
}
