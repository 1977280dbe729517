//! Converts v3 schemas and paths to the v2 document (Swagger 2.0).
//!
//! The target is kube-openapi's parser in kubectl, which is stricter than the specification. It
//! accepts siblings of `$ref`, but no `allOf`, exactly one type, and no list without items. Like
//! kube-apiserver, int-or-string becomes a string, which that parser accepts for any scalar.

use kontiki_schema::typed::apiextensions_v1::JSONSchemaProps;
use serde_json::{Map, Value, json};

use super::components::for_each_child;

const INT_OR_STRING: &str = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";
const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";

/// Converts in place. `schemas` become the definitions.
pub(super) fn convert(paths: &mut Map<String, Value>, schemas: &mut Map<String, Value>) {
    for (name, schema) in schemas.iter_mut() {
        convert_schema(schema);
        if [INT_OR_STRING, QUANTITY].contains(&name.as_str()) {
            JSONSchemaProps::edit(schema).type_().set("string");
        }
    }

    for item in paths.values_mut().filter_map(Value::as_object_mut) {
        convert_parameters(item);
        for operation in item.values_mut().filter_map(Value::as_object_mut) {
            convert_operation(operation);
        }
    }
}

fn convert_schema(schema: &mut Value) {
    let Some(map) = schema.as_object_mut() else {
        return;
    };

    if let Some(Value::Array(all)) = map.shift_remove("allOf") {
        // The wrapper only existed to allow a description.
        assert_eq!(all.len(), 1, "allOf wraps a single reference");
        map.insert("$ref".into(), all[0]["$ref"].clone());
    }

    // kube-apiserver publishes defaults only in v3.
    map.shift_remove("default");
    // v2 has no alternatives. Like kube-apiserver, allow anything instead.
    map.shift_remove("oneOf");
    map.shift_remove("anyOf");
    if map.shift_remove("x-kubernetes-int-or-string").is_some() {
        map.insert("type".into(), "string".into());
    }
    if let Some(Value::String(reference)) = map.get_mut("$ref") {
        *reference = reference.replace("#/components/schemas/", "#/definitions/");
    }

    for_each_child(map, convert_schema);
}

/// v2 has body parameters, and lists media types on the operation.
fn convert_operation(operation: &mut Map<String, Value>) {
    operation.insert("produces".into(), json!(["application/json"]));
    for response in operation["responses"]
        .as_object_mut()
        .into_iter()
        .flat_map(Map::values_mut)
    {
        let (_, schema) = take_content(response);
        response["schema"] = schema;
    }

    convert_parameters(operation);
    if let Some(mut body) = operation.shift_remove("requestBody") {
        let (types, schema) = take_content(&mut body);
        operation.insert("consumes".into(), json!(types));
        let parameters = operation
            .entry("parameters")
            .or_insert_with(|| json!([]))
            .as_array_mut();
        let parameters = parameters.expect("a list");
        parameters.push(json!({"name": "body", "in": "body", "required": true, "schema": schema}));
    }
}

/// Removes the content. Returns its media types and schema.
fn take_content(of: &mut Value) -> (Vec<String>, Value) {
    let content = of
        .as_object_mut()
        .and_then(|map| map.shift_remove("content"));
    let Some(Value::Object(content)) = content else {
        panic!("bodies and responses have content")
    };

    let mut schema = content
        .values()
        .next()
        .map(|typed| typed["schema"].clone())
        .expect("content has a type");
    convert_schema(&mut schema);
    (content.keys().cloned().collect(), schema)
}

/// Inlines the schemas of parameters. Empty lists are removed, because protobuf cannot represent
/// them.
fn convert_parameters(of: &mut Map<String, Value>) {
    let Some(Value::Array(parameters)) = of.get_mut("parameters") else {
        return;
    };
    for parameter in parameters.iter_mut().filter_map(Value::as_object_mut) {
        if let Some(Value::Object(schema)) = parameter.shift_remove("schema") {
            parameter.extend(schema);
        }
    }
    if parameters.is_empty() {
        of.shift_remove("parameters");
    }
}
