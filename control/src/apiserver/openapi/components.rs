//! `components.schemas`: type schemas, with Kubernetes' extensions.

use std::collections::BTreeMap;

use kontiki_kinds::catalog::Kind;
use kontiki_schema::Gvk;
use kontiki_schema::table::{Patch, Strategy, Table};
use serde_json::{Map, Value, json};

use super::{built_in, custom};

pub(super) const REFERENCE: &str = "#/components/schemas/";

/// Schemas of a document, and the schema names of kinds.
pub(super) struct Components {
    pub(super) schemas: Map<String, Value>,
    names: BTreeMap<Gvk, String>,
}

impl Components {
    /// Reference to a kind's schema, or any object if it has none.
    pub(super) fn reference(&self, group: &str, version: &str, kind: &str) -> Value {
        match self.names.get(&Gvk::new(group, version, kind)) {
            Some(name) => json!({"$ref": format!("{REFERENCE}{name}")}),
            None => json!({"type": "object"}),
        }
    }
}

/// Schemas of these kinds, of the bodies of their subresources, and of all types they refer to.
pub(super) fn of(kinds: &[&Kind]) -> Components {
    let mut names = BTreeMap::new();
    let mut add = |group: &str, version: &str, kind: &str| {
        let gvk = Gvk::new(group, version, kind);
        if let Some(name) = built_in::schema_name(&gvk) {
            names.insert(gvk, name.to_owned());
        }
    };
    for kind in kinds {
        add(&kind.group, &kind.version, &kind.kind);
        for body in &kind.subresources {
            add(&body.group, &body.version, &body.kind);
        }
    }
    add("", "v1", "DeleteOptions");
    add("", "v1", "Status");
    let custom: Vec<_> = kinds
        .iter()
        .filter_map(|kind| Some((kind.gvk(), custom::schema(kind)?)))
        .collect();
    let metadata = (!custom.is_empty()).then_some(built_in::OBJECT_META);
    let mut schemas = built_in::schemas(names.values().map(String::as_str).chain(metadata));
    for (name, schema) in &mut schemas {
        decorate_fields(name, schema);
        wrap_references(schema);
    }
    for (gvk, (name, schema)) in custom {
        schemas.insert(name.clone(), schema);
        names.insert(gvk, name);
    }
    for (gvk, name) in &names {
        if let Some(schema) = schemas.get_mut(name) {
            let Gvk {
                group,
                version,
                kind,
            } = gvk;
            let served = json!({"group": group, "kind": kind, "version": version});
            match &mut schema["x-kubernetes-group-version-kind"] {
                Value::Array(all) => all.push(served),
                none => *none = json!([served]),
            }
            drop_required_metadata(schema);
        }
    }
    Components { schemas, names }
}

/// Adds `x-kubernetes-patch-strategy` and `-merge-key` from the table.
fn decorate_fields(definition: &str, schema: &mut Value) {
    let short = definition
        .strip_prefix("io.k8s.api.")
        .or_else(|| definition.strip_prefix("io.k8s.apimachinery.pkg.apis."))
        .unwrap_or(definition);
    let Some(message) = Table::get().named(short) else {
        return;
    };
    let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) else {
        return;
    };
    for field in message.fields() {
        if let Some(Value::Object(property)) = properties.get_mut(field.name) {
            decorate(property, field.patch);
        }
    }
}

fn decorate(property: &mut Map<String, Value>, patch: Patch) {
    let mut strategies = Vec::new();
    match patch.strategy {
        Strategy::Default => {}
        Strategy::Replace => strategies.push("replace"),
        Strategy::MergeSet => strategies.push("merge"),
        Strategy::MergeBy(key) => {
            strategies.push("merge");
            property.insert("x-kubernetes-patch-merge-key".into(), key.into());
        }
    }
    if patch.is_retain_keys {
        strategies.push("retainKeys");
    }
    if !strategies.is_empty() {
        property.insert(
            "x-kubernetes-patch-strategy".into(),
            strategies.join(",").into(),
        );
    }
}

/// OpenAPI 3.0 ignores siblings of `$ref`, so a description requires an `allOf`.
fn wrap_references(schema: &mut Value) {
    match schema {
        Value::Object(map) => {
            if map.len() > 1 && map.get("$ref").is_some_and(Value::is_string) {
                let reference = map.shift_remove("$ref");
                map.insert("allOf".into(), json!([{"$ref": reference}]));
            }
            map.values_mut().for_each(wrap_references);
        }
        Value::Array(items) => items.iter_mut().for_each(wrap_references),
        _ => {}
    }
}

/// The Rust types require `metadata`, but clients need not send it.
fn drop_required_metadata(schema: &mut Value) {
    let Some(map) = schema.as_object_mut() else {
        return;
    };
    if let Some(Value::Array(required)) = map.get_mut("required") {
        required.retain(|name| name != "metadata");
        if required.is_empty() {
            map.shift_remove("required");
        }
    }
}
