//! `components.schemas`: type schemas, with Kubernetes' extensions.

use std::collections::BTreeMap;

use kontiki_kinds::catalog::Kind;
use kontiki_schema::Gvk;
use kontiki_schema::table::{Field, List, Merge, Patch, Shape, Strategy, Table};
use kontiki_schema::typed::apiextensions_v1::JSONSchemaProps;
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
    let mut names = built_in_names(kinds);
    let custom: Vec<_> = kinds
        .iter()
        .filter_map(|kind| Some((kind.gvk(), custom::schema(kind)?)))
        .collect();
    let metadata = (!custom.is_empty()).then_some(built_in::OBJECT_META);
    let mut schemas = built_in::schemas(names.values().map(String::as_str).chain(metadata));
    for (name, schema) in &mut schemas {
        correct_type(name, schema);
        decorate_fields(name, schema);
        wrap_references(schema);
    }

    for (gvk, (name, schema)) in custom {
        schemas.insert(name.clone(), schema);
        names.insert(gvk, name);
    }

    for (gvk, name) in &names {
        if let Some(schema) = schemas.get_mut(name) {
            mark_as_kind(schema, gvk);
        }
    }
    Components { schemas, names }
}

/// The schema names of the built-in types that requests for `kinds` send or receive.
fn built_in_names(kinds: &[&Kind]) -> BTreeMap<Gvk, String> {
    let objects = kinds.iter().map(|kind| kind.gvk());
    let subresources = kinds.iter().flat_map(|kind| &kind.subresources);
    let bodies = subresources.map(|body| Gvk::new(&body.group, &body.version, &body.kind));
    let common = ["DeleteOptions", "Status"].map(|kind| Gvk::new("", "v1", kind));

    objects
        .chain(bodies)
        .chain(common)
        .filter_map(|gvk| {
            let name = built_in::schema_name(&gvk)?.to_owned();
            Some((gvk, name))
        })
        .collect()
}

/// Adds `gvk` to the kinds that `schema` describes, by which kubectl finds it.
fn mark_as_kind(schema: &mut Value, gvk: &Gvk) {
    let served = json!({"group": gvk.group, "kind": gvk.kind, "version": gvk.version});
    match &mut schema["x-kubernetes-group-version-kind"] {
        Value::Array(all) => all.push(served),
        none => *none = json!([served]),
    }

    // The Rust types require metadata, but clients need not send any.
    make_optional(schema, "metadata");
}

/// Corrects where the Rust types of `k8s-openapi` differ from the API.
fn correct_type(definition: &str, schema: &mut Value) {
    let one_of = |a: &str, b: &str| json!([{"type": a}, {"type": b}]);
    let description = schema["description"].clone();

    match definition.rsplit('.').next().unwrap_or_default() {
        "JSON"
        | "JSONSchemaPropsOrArray"
        | "JSONSchemaPropsOrBool"
        | "JSONSchemaPropsOrStringArray" => {
            *schema = json!({"description": description});
        }
        "Quantity" => {
            *schema = json!({"description": description, "oneOf": one_of("string", "number")})
        }
        "IntOrString" => {
            let types = one_of("integer", "string");
            *schema =
                json!({"description": description, "format": "int-or-string", "oneOf": types});
        }
        "ConfigMapEnvSource"
        | "ConfigMapKeySelector"
        | "ConfigMapProjection"
        | "ConfigMapVolumeSource"
        | "LocalObjectReference"
        | "SecretEnvSource"
        | "SecretKeySelector"
        | "SecretProjection" => {
            make_optional(schema, "name");
        }
        // It is also a part of a StatefulSet.
        "PersistentVolumeClaim" => make_optional(schema, "metadata"),
        _ => {}
    }
}

/// Adds from the table how patches and server-side apply merge, and the defaults.
fn decorate_fields(definition: &str, schema: &mut Value) {
    // The table has the last three parts, such as `core.v1.Pod`.
    let start = definition.rmatch_indices('.').nth(2);
    let short = &definition[start.map_or(0, |(dot, _)| dot + 1)..];
    let Some(message) = Table::get().named(short) else {
        return;
    };

    if message.is_atomic {
        JSONSchemaProps::edit(schema)
            .x_kubernetes_map_type()
            .set("atomic");
    }

    let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) else {
        return;
    };
    for field in message.fields() {
        if let Some(Value::Object(property)) = properties.get_mut(field.name) {
            describe_patch(property, field.patch);
            describe_apply(property, field);
        }
    }
}

fn describe_apply(property: &mut Map<String, Value>, field: &Field) {
    if field.shape == Shape::List {
        let list_type = match &field.list {
            List::Atomic => "atomic",
            List::Set => "set",
            List::Map(keys) => {
                property.insert("x-kubernetes-list-map-keys".into(), json!(keys));
                "map"
            }
        };
        property.insert("x-kubernetes-list-type".into(), list_type.into());
    }

    if let Some(merge) = field.merge {
        let map_type = match merge {
            Merge::Atomic => "atomic",
            Merge::Granular => "granular",
        };
        property.insert("x-kubernetes-map-type".into(), map_type.into());
    }

    // Parsers need it for a list's key that manifests leave out, such as a port's protocol.
    if let Some(default) = &field.default {
        property.insert("default".into(), default.clone());
    }
}

fn describe_patch(property: &mut Map<String, Value>, patch: Patch) {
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

/// Visits the schemas of an object's properties, of a list's items, and of a map's values.
pub(super) fn for_each_child(schema: &mut Map<String, Value>, visit: fn(&mut Value)) {
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        properties.values_mut().for_each(visit);
    }
    for inner in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(inner) {
            visit(inner);
        }
    }
}

fn make_optional(schema: &mut Value, field: &str) {
    let Some(map) = schema.as_object_mut() else {
        return;
    };
    if let Some(Value::Array(required)) = map.get_mut("required") {
        required.retain(|name| name != field);
        if required.is_empty() {
            map.shift_remove("required");
        }
    }
}
