//! Schemas of custom resources, from the `openAPIV3Schema` of their definition.

use kontiki_kinds::catalog::Kind;
use kontiki_schema::typed::apiextensions_v1::{CustomResourceDefinitionVersion, JSONSchemaProps};
use serde_json::{Map, Value, json};

use super::built_in::{OBJECT_META, has_schema};
use super::components::{REFERENCE, for_each_child};

pub(super) const SELECTABLE_FIELDS: &str = "x-kubernetes-selectable-fields";

/// The schema of a custom kind and its name; `None` for a built-in one.
pub(super) fn schema(kind: &Kind) -> Option<(String, Value)> {
    let mut version = kind.strategy.custom()?.version();
    let mut schema = CustomResourceDefinitionVersion::edit(&mut version)
        .schema()
        .open_apiv3_schema()
        .json_mut()?
        .take();
    let group: Vec<&str> = kind.group.split('.').rev().collect();
    add_embedded(&mut schema);
    add_type_and_metadata(schema.as_object_mut()?);

    let selectable = CustomResourceDefinitionVersion::of(&version).selectable_fields();
    if !selectable.is_empty() {
        let paths = selectable
            .iter()
            .map(|field| field.json_path().trim_start_matches('.'));
        schema[SELECTABLE_FIELDS] = paths.map(|path| json!({"fieldPath": path})).collect();
    }

    let mut name = format!("{}.{}.{}", group.join("."), kind.version, kind.kind);
    // A definition must not replace the schema by which clients check a built-in kind.
    if has_schema(&name) {
        name.push_str("_v2");
    }
    Some((name, schema))
}

fn add_type_and_metadata(schema: &mut Map<String, Value>) {
    let properties = schema.entry("properties").or_insert_with(|| json!({}));
    let text = |description: &str| json!({"type": "string", "description": description});
    properties["apiVersion"] = text(
        "APIVersion defines the versioned schema of this representation of an object. Servers should convert recognized \
         schemas to the latest internal value, and may reject unrecognized values. More info: \
         https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources",
    );
    properties["kind"] = text(
        "Kind is a string value representing the REST resource this object represents. Servers may infer this from the \
         endpoint the client submits requests to. Cannot be updated. In CamelCase. More info: \
         https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds",
    );
    properties["metadata"] = json!({
        "allOf": [{"$ref": format!("{REFERENCE}{OBJECT_META}")}],
        "description": "Standard object's metadata. More info: \
                        https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata",
    });
}

/// Resources embedded in others have a type and metadata as well.
fn add_embedded(schema: &mut Value) {
    let is_embedded = JSONSchemaProps::of(schema).x_kubernetes_embedded_resource();
    let Some(map) = schema.as_object_mut() else {
        return;
    };

    for_each_child(map, add_embedded);

    if is_embedded {
        add_type_and_metadata(map);
    }
}

/// [`simplify`] for the schema of a whole kind. If that keeps unknown fields, it is published as
/// any object.
pub(super) fn simplify_root(schema: &mut Value) {
    const KIND: &str = "x-kubernetes-group-version-kind";
    if JSONSchemaProps::of(schema).x_kubernetes_preserve_unknown_fields() == Some(true) {
        *schema = json!({"type": "object", KIND: schema[KIND]});
    } else {
        simplify(schema);
    }
}

/// Removes what the v2 parser of kubectl does not understand. Unknown fields and nulls leave a
/// value without a type, which that parser accepts.
fn simplify(schema: &mut Value) {
    let given = JSONSchemaProps::of(schema);
    // `allOf` with a description is how v3 refers to another schema.
    let is_reference = given
        .all_of()
        .first()
        .is_some_and(|first| first.ref_().is_some());
    let is_open = given.nullable() || given.x_kubernetes_preserve_unknown_fields() == Some(true);
    let is_untyped = given.nullable() || given.type_() == "object" || given.type_() == "array";
    let Some(map) = schema.as_object_mut() else {
        return;
    };

    if !is_reference {
        map.shift_remove("allOf");
    }
    for alternatives in ["anyOf", "oneOf", "not"] {
        map.shift_remove(alternatives);
    }

    if is_open {
        for field in [
            "items",
            "properties",
            "additionalProperties",
            "required",
            "nullable",
        ] {
            map.shift_remove(field);
        }
        if is_untyped {
            map.shift_remove("type");
        }
    }

    for_each_child(map, simplify);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_without_a_schema_is_any_object() {
        let kind = json!([{"kind": "Thing"}]);
        let mut schema = json!({
            "x-kubernetes-preserve-unknown-fields": true, "x-kubernetes-group-version-kind": kind,
            "properties": {"kind": {"type": "string"}},
        });
        simplify_root(&mut schema);
        assert_eq!(
            schema,
            json!({"type": "object", "x-kubernetes-group-version-kind": kind})
        );
    }
}
