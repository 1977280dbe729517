//! Defaults and checks of CustomResourceDefinitions.
//!
//! Upstream converts a definition to an internal form first, in which what all versions share
//! stands once, above the versions. Its error messages name the fields of that form, and so do
//! ours: `spec.validation.openAPIV3Schema`.

mod names;

mod versions;

mod conversion;

mod approval;

mod schema;
mod structure;

mod defaults;
mod rules;

mod warnings;

use std::collections::HashSet;

use serde_json::{Value, json};

pub use approval::Approval;
pub use warnings::definition_warnings;

use super::errors;
use crate::status::FieldError;
use crate::typed::apiextensions_v1 as v1;

type Definition<'a> = v1::CustomResourceDefinition<'a>;
type Spec<'a> = v1::CustomResourceDefinitionSpec<'a>;

/// Fills in a definition's defaults. The storage version also becomes one of the stored versions.
pub fn default_definition(definition: &mut Value) {
    let mut edited = Definition::edit(definition);
    let mut spec = edited.spec();

    let kind = spec.view().names().kind().to_owned();
    if !kind.is_empty() {
        spec.names()
            .singular()
            .set_default_zero(kind.to_lowercase());
        spec.names()
            .list_kind()
            .set_default_zero(format!("{kind}List"));
    }

    if !spec.view().conversion().is_present() {
        spec.conversion().create().strategy().set("None");
    }
    spec.conversion()
        .webhook()
        .client_config()
        .service()
        .port()
        .set_default(443);

    let versions = Definition::of(definition).spec().versions();
    let storage = versions.iter().find(|version| version.storage());
    let Some(storage) = storage.map(|version| Value::from(version.name())) else {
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

/// Validates a definition with its defaults, on creation or on an update of `old`. The caller
/// validates the metadata, except for the name's relation to the spec.
pub fn validate_definition(definition: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let definition = Definition::of(definition);
    let old = old.map(Definition::of);
    let spec = definition.spec();
    let mut errors = Vec::new();

    let name = definition.metadata().name();
    if old.is_none() && name != format!("{}.{}", spec.names().plural(), spec.group()) {
        let why = r#"must be spec.names.plural+"."+spec.group"#;
        errors.push(invalid("metadata.name", name, why));
    }

    names::check_group(spec.group(), &mut errors);
    names::check_scope(spec.scope(), &mut errors);
    versions::check(spec, old.map(Definition::spec), &mut errors);
    names::check_required(spec.names(), &mut errors);
    names::check(spec.names(), "spec.names", &mut errors);
    conversion::check(spec.conversion(), &mut errors);
    if let Some(old) = old {
        check_immutable(spec, old, &mut errors);
    }

    names::check(
        definition.status().accepted_names(),
        "status.acceptedNames",
        &mut errors,
    );
    check_stored_versions(definition, &mut errors);
    approval::check(definition, old, &mut errors);

    if spec.preserve_unknown_fields() {
        let mut versions = spec.versions().iter();
        if versions.any(|version| has_defaults(version.schema().open_apiv3_schema())) {
            let why = "must be false in order to use defaults in the schema";
            errors.push(invalid("spec.preserveUnknownFields", true, why));
        }

        // A definition that has it already may keep it.
        if !old.is_some_and(|old| old.spec().preserve_unknown_fields()) {
            let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
            errors.push(invalid("spec.preserveUnknownFields", true, why));
        }
    }
    errors
}

fn has_defaults(schema: v1::JSONSchemaProps<'_>) -> bool {
    let properties = schema.properties().iter().map(|(_, property)| property);
    let others = [schema.items(), schema.additional_properties()].map(v1::JSONSchemaProps::of);
    let mut parts = properties.chain(others).filter(|part| part.is_present());
    !schema.default().is_null() || parts.any(has_defaults)
}

fn check_immutable(spec: Spec<'_>, old: Definition<'_>, errors: &mut Vec<FieldError>) {
    let mut conditions = old.status().conditions().iter();
    let is_established = conditions.any(|it| it.type_() == "Established" && it.status() == "True");
    let mut keep = |field: &str, read: fn(Spec<'_>) -> &str| {
        if read(spec) != read(old.spec()) {
            errors.push(invalid(field, read(spec), "field is immutable"));
        }
    };

    if is_established {
        keep("spec.scope", |spec| spec.scope());
        keep("spec.names.kind", |spec| spec.names().kind());
    }
    keep("spec.group", |spec| spec.group());
    keep("spec.names.plural", |spec| spec.names().plural());
}

fn check_stored_versions(definition: Definition<'_>, errors: &mut Vec<FieldError>) {
    let field = "status.storedVersions";
    let stored = definition.status().stored_versions();
    if stored.is_empty() {
        errors.push(errors::invalid(
            field,
            stored.json(),
            "must have at least one stored version",
        ));
        return;
    }

    let versions = definition.spec().versions();
    for version in versions.iter().filter(|version| version.storage()) {
        if !stored.contains(version.name()) {
            let why = format!("must have the storage version {}", version.name());
            errors.push(errors::invalid(field, stored.json(), &why));
        }
    }

    let names: HashSet<&str> = versions.iter().map(|version| version.name()).collect();
    for (at, name) in stored.iter().enumerate() {
        if !names.contains(name) {
            let why = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions \
                 until a storage migration ensures no data remains persisted in {name} and removes {name} from \
                 status.storedVersions"
            );
            errors.push(invalid(format!("{field}[{at}]"), name, &why));
        }
    }
}

fn invalid(field: impl Into<String>, value: impl Into<Value>, why: &str) -> FieldError {
    errors::invalid(field, &value.into(), why)
}

#[cfg(test)]
mod tests;
