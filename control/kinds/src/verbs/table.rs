//! Server-side Tables and metadata-only objects.

use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::TypeMeta;
use serde_json::{Map, Value, json};

use crate::catalog::Kind;

/// How much of the object each row contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Include {
    None,
    #[default]
    Metadata,
    Object,
}

impl Include {
    /// The query parameter `includeObject`.
    ///
    /// # Errors
    /// 400 for an unknown value.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        match text {
            "None" => Ok(Self::None),
            "Object" => Ok(Self::Object),
            "" | "Metadata" => Ok(Self::Metadata),
            other => {
                let why = "must be 'Metadata', 'Object', 'None', or empty";
                let why = format!("includeObject: Invalid value: {other:?}: {why}");
                Err(ApiError::bad_request(format!(
                    "Unable to convert to Table as requested: {why}"
                )))
            }
        }
    }
}

/// Builds a Table. `metadata` is that of the list, or of the single object.
pub fn table(
    kind: &Kind,
    version: &str,
    metadata: Value,
    objects: &[Value],
    include: Include,
    now: &str,
) -> Value {
    let columns: Vec<Value> = kind
        .strategy
        .columns()
        .iter()
        .map(|c| {
            json!({
                "name": c.name, "type": c.kind, "format": c.format, "description": c.description, "priority": c.priority,
            })
        })
        .collect();
    let rows: Vec<Value> = objects
        .iter()
        .map(|object| row(kind, version, object, include, now))
        .collect();

    json!({
        "kind": "Table",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": metadata,
        "columnDefinitions": columns,
        "rows": rows,
    })
}

/// The row of a Table for an object.
pub fn row(kind: &Kind, version: &str, object: &Value, include: Include, now: &str) -> Value {
    let mut row = Map::new();
    row.insert(
        "cells".into(),
        Value::Array(kind.strategy.cells(object, now)),
    );
    let conditions = kind.strategy.row_conditions(object);
    if !conditions.is_empty() {
        row.insert("conditions".into(), Value::Array(conditions));
    }

    let shown = match include {
        Include::None => Value::Null,
        Include::Metadata => partial(object, version),
        Include::Object => object.clone(),
    };
    row.insert("object".into(), shown);
    Value::Object(row)
}

/// `PartialObjectMetadata` of an object.
pub fn partial(object: &Value, version: &str) -> Value {
    let mut metadata = object.get("metadata").cloned().unwrap_or_else(|| json!({}));
    let type_ = TypeMeta::of(object);
    if KindName::DaemonSet.is(type_.kind()) && type_.api_version() == "apps/v1" {
        crate::catalog::apps::daemon_set::hide_template_generation(&mut metadata);
    }
    json!({"kind": "PartialObjectMetadata", "apiVersion": format!("meta.k8s.io/{version}"), "metadata": metadata})
}

/// Whether [`partial`] leaves the metadata of this kind as it is.
pub fn shows_all_metadata(kind: &Kind) -> bool {
    (kind.group.as_str(), kind.kind.as_str()) != ("apps", "DaemonSet")
}

/// `PartialObjectMetadataList` of objects.
pub fn partial_list(metadata: Value, objects: &[Value], version: &str) -> Value {
    let items: Vec<Value> = objects
        .iter()
        .map(|object| partial(object, version))
        .collect();
    json!({
        "kind": "PartialObjectMetadataList",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": metadata,
        "items": items,
    })
}

#[cfg(test)]
mod tests {
    use super::super::testing::{WIDGET, widget};
    use super::*;

    #[test]
    fn rows_have_a_cell_for_each_column() {
        let now = "2026-01-31T12:00:00Z";
        let made = table(
            &WIDGET,
            "v1",
            json!({"resourceVersion": "5"}),
            &[widget("a")],
            Include::Metadata,
            now,
        );
        assert_eq!(made["columnDefinitions"].as_array().unwrap().len(), 2);
        assert_eq!(made["rows"][0]["cells"], json!(["a", "<unknown>"]));
        assert_eq!(made["rows"][0]["object"]["kind"], "PartialObjectMetadata");
    }
}
