//! Defaults and checks of CustomResourceDefinitions.
//!
//! Upstream converts a definition to an internal form first, in which what all versions share
//! stands once, above the versions. Its error messages name the fields of that form, and so do
//! ours: `spec.validation.openAPIV3Schema`.

mod names;

mod versions;

mod conversion;

mod schema;
mod structure;

mod defaults;
mod rules;

mod warnings;

use std::collections::HashSet;

use serde_json::{Map, Value, json};

pub use warnings::definition_warnings;

use super::errors;
use crate::status::FieldError;

const APPROVAL: &str = "api-approved.kubernetes.io";

/// Fills in a definition's defaults. The storage version also becomes one of the stored versions.
pub fn default_definition(definition: &mut Value) {
    let Some(spec) = definition.get_mut("spec").and_then(Value::as_object_mut) else {
        return;
    };

    if let Some(names) = spec.get_mut("names").and_then(Value::as_object_mut) {
        let kind = names
            .get("kind")
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned();
        if !kind.is_empty() {
            fill(names, "singular", kind.to_lowercase().into());
            fill(names, "listKind", format!("{kind}List").into());
        }
    }

    fill(spec, "conversion", json!({"strategy": "None"}));
    let service = spec["conversion"].pointer_mut("/webhook/clientConfig/service");
    if let Some(service) = service.and_then(Value::as_object_mut) {
        fill(service, "port", 443.into());
    }

    let storage = list(&definition["spec"]["versions"])
        .iter()
        .find(|version| version["storage"] == true);
    let Some(storage) = storage.map(|version| version["name"].clone()) else {
        return;
    };
    let Some(definition) = definition.as_object_mut() else {
        return;
    };
    if let Some(status) = definition
        .entry("status")
        .or_insert_with(|| json!({}))
        .as_object_mut()
        && let Some(stored) = status
            .entry("storedVersions")
            .or_insert_with(|| json!([]))
            .as_array_mut()
        && !stored.contains(&storage)
    {
        stored.push(storage);
    }
}

fn fill(map: &mut Map<String, Value>, name: &str, default: Value) {
    if map
        .get(name)
        .is_none_or(|value| value.is_null() || value == "")
    {
        map.insert(name.to_owned(), default);
    }
}

/// Validates a definition with its defaults, on creation or on an update of `old`. The caller
/// validates the metadata, except for the name's relation to the spec.
pub fn validate_definition(definition: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let spec = &definition["spec"];
    let mut errors = Vec::new();
    if old.is_none() {
        let expected = format!(
            "{}.{}",
            text(&spec["names"]["plural"]),
            text(&spec["group"])
        );
        let name = &definition["metadata"]["name"];
        if *name != expected {
            errors.push(errors::invalid(
                "metadata.name",
                name,
                r#"must be spec.names.plural+"."+spec.group"#,
            ));
        }
    }

    names::check_group(spec, &mut errors);
    names::check_scope(spec, &mut errors);
    versions::check(spec, old.map(|old| &old["spec"]), &mut errors);
    names::check_required(&spec["names"], &mut errors);
    names::check(&spec["names"], "spec.names", &mut errors);
    conversion::check(&spec["conversion"], &mut errors);
    if let Some(old) = old {
        check_immutable(spec, old, &mut errors);
    }

    names::check(
        &definition["status"]["acceptedNames"],
        "status.acceptedNames",
        &mut errors,
    );
    check_stored_versions(definition, &mut errors);
    check_approval(definition, old, &mut errors);

    // A definition that has it already may keep it.
    if spec["preserveUnknownFields"] == true
        && old.is_none_or(|old| old["spec"]["preserveUnknownFields"] != true)
    {
        if list(&spec["versions"])
            .iter()
            .any(|version| has_defaults(&version["schema"]["openAPIV3Schema"]))
        {
            let why = "must be false in order to use defaults in the schema";
            errors.push(errors::invalid(
                "spec.preserveUnknownFields",
                &true.into(),
                why,
            ));
        }
        let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.push(errors::invalid(
            "spec.preserveUnknownFields",
            &true.into(),
            why,
        ));
    }
    errors
}

fn has_defaults(schema: &Value) -> bool {
    let properties = schema["properties"]
        .as_object()
        .into_iter()
        .flat_map(Map::values);
    let mut parts = properties
        .chain(schema.get("items"))
        .chain(schema.get("additionalProperties"));
    !schema["default"].is_null() || parts.any(has_defaults)
}

fn check_immutable(spec: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let conditions = list(&old["status"]["conditions"]);
    let is_established = conditions
        .iter()
        .any(|c| c["type"] == "Established" && c["status"] == "True");
    for (path, must_stay) in [
        ("/scope", is_established),
        ("/names/kind", is_established),
        ("/group", true),
        ("/names/plural", true),
    ] {
        let value = spec.pointer(path).unwrap_or(&Value::Null);
        if must_stay && Some(value) != old["spec"].pointer(path) {
            let field = format!("spec{}", path.replace('/', "."));
            errors.push(errors::invalid(field, value, "field is immutable"));
        }
    }
}

fn check_stored_versions(definition: &Value, errors: &mut Vec<FieldError>) {
    let field = "status.storedVersions";
    let stored = &definition["status"]["storedVersions"];
    if list(stored).is_empty() {
        errors.push(errors::invalid(
            field,
            stored,
            "must have at least one stored version",
        ));
        return;
    }

    let versions = list(&definition["spec"]["versions"]);
    for version in versions.iter().filter(|version| version["storage"] == true) {
        if !list(stored).contains(&version["name"]) {
            let why = format!("must have the storage version {}", text(&version["name"]));
            errors.push(errors::invalid(field, stored, &why));
        }
    }

    let names: HashSet<&Value> = versions.iter().map(|version| &version["name"]).collect();
    for (at, name) in list(stored).iter().enumerate() {
        if !names.contains(name) {
            let shown = text(name);
            let why = format!(
                "missing from spec.versions; {shown} was previously a storage version, and must remain in spec.versions \
                 until a storage migration ensures no data remains persisted in {shown} and removes {shown} from \
                 status.storedVersions"
            );
            errors.push(errors::invalid(format!("{field}[{at}]"), name, &why));
        }
    }
}

/// Groups of the Kubernetes project need an approval.
fn check_approval(definition: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let group = text(&definition["spec"]["group"]);
    let is_protected = ["k8s.io", "kubernetes.io"].iter().any(|domain| {
        group
            .strip_suffix(domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    });
    let approval = approval(definition);
    if !is_protected || old.is_some_and(|old| self::approval(old) == approval) {
        return;
    }

    let field = format!("metadata.annotations[{APPROVAL}]");
    let see = "see https://github.com/kubernetes/enhancements/pull/1111";
    let must = format!("protected groups must have approval annotation {APPROVAL:?}");
    match approval {
        Approval::Given => {}
        Approval::Missing => errors.push(FieldError::required(field, &format!("{must}, {see}"))),
        Approval::Invalid => {
            let why = format!(
                r#"{must} with either a URL or a reason starting with "unapproved", {see}"#
            );
            errors.push(errors::invalid(
                field,
                &definition["metadata"]["annotations"][APPROVAL],
                &why,
            ));
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Approval {
    /// Or bypassed, with a reason.
    Given,
    Missing,
    Invalid,
}

fn approval(definition: &Value) -> Approval {
    let text = text(&definition["metadata"]["annotations"][APPROVAL]);
    let has_host = text
        .split_once("://")
        .is_some_and(|(_, rest)| !rest.is_empty() && !rest.starts_with('/'));
    match text {
        "" => Approval::Missing,
        _ if text.starts_with("unapproved") || (has_host && super::formats::is_uri(text)) => {
            Approval::Given
        }
        _ => Approval::Invalid,
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests;
