//! The versions of a definition, and what each of them has: a schema, subresources, printer
//! columns, selectable fields.

use std::collections::HashSet;

use kontiki_encodings::names::dns1035_label;
use serde_json::Value;

use super::{errors, list, schema, text};
use crate::limits;
use crate::status::FieldError;
use crate::structural::field_path;
use crate::structural::schema::{Schema, Type};

pub(super) fn check(spec: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let versions = list(&spec["versions"]);
    check_names(versions, errors);
    check_schemas(spec, old, errors);
    for (path, subresources, _) in parts(versions, "subresources", "subresources") {
        check_scale(&subresources["scale"], &format!("{path}.scale"), errors);
    }

    for (path, columns, _) in parts(
        versions,
        "additionalPrinterColumns",
        "additionalPrinterColumns",
    ) {
        for (at, column) in list(columns).iter().enumerate() {
            check_column(column, &format!("{path}[{at}]"), errors);
        }
    }
    for (path, fields, version) in parts(versions, "selectableFields", "selectableFields") {
        let schema = &version["schema"]["openAPIV3Schema"];
        if let Ok(schema) = Schema::parse(schema) {
            check_selectable_fields(fields, &schema, &path, errors);
        }
    }
}

/// A field's value for each version, with path and version; once if all versions have the same.
fn parts<'v>(
    versions: &'v [Value],
    name: &str,
    shared_name: &str,
) -> Vec<(String, &'v Value, &'v Value)> {
    let Some(first) = versions.first() else {
        return Vec::new();
    };
    // Upstream validates its internal type, which moves shared values up to `spec`. Error paths
    // show that.
    if versions.iter().all(|version| version[name] == first[name]) {
        let shared =
            (!first[name].is_null()).then(|| (format!("spec.{shared_name}"), &first[name], first));
        return shared.into_iter().collect();
    }

    let part = |(at, version): (usize, &'v Value)| {
        (!version[name].is_null()).then(|| {
            (
                format!("spec.versions[{at}].{name}"),
                &version[name],
                version,
            )
        })
    };
    versions.iter().enumerate().filter_map(part).collect()
}

fn check_names(versions: &[Value], errors: &mut Vec<FieldError>) {
    for (at, version) in versions.iter().enumerate() {
        let path = format!("spec.versions[{at}]");
        if let Some(why) = dns1035_label(text(&version["name"])) {
            errors.push(errors::invalid(
                format!("{path}.name"),
                &version["name"],
                &why,
            ));
        }
        if let Some(why) = bad_deprecation(version) {
            errors.push(errors::invalid(
                format!("{path}.deprecationWarning"),
                &version["deprecationWarning"],
                &why,
            ));
        }
    }

    let names: HashSet<&Value> = versions.iter().map(|version| &version["name"]).collect();
    if names.len() < versions.len() {
        errors.push(errors::invalid_without_value(
            "spec.versions",
            "must contain unique version names",
        ));
    }
    if versions
        .iter()
        .filter(|version| version["storage"] == true)
        .count()
        != 1
    {
        let why = "must have exactly one version marked as storage version";
        errors.push(errors::invalid_without_value("spec.versions", why));
    }
}

fn bad_deprecation(version: &Value) -> Option<String> {
    let warning = version["deprecationWarning"].as_str()?;
    if version["deprecated"] != true {
        Some("can only be set for deprecated versions".to_owned())
    } else if warning.len() > 256 {
        Some("must be <= 256 characters long".to_owned())
    } else if warning.is_empty() {
        Some("must not be an empty string".to_owned())
    } else {
        let (at, _) = warning
            .char_indices()
            .find(|(_, c)| c.is_control() || (c.is_whitespace() && *c != ' '))?;
        Some(format!(
            "must only contain printable UTF-8 characters; non-printable character found at index {at}"
        ))
    }
}

fn check_schemas(spec: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let versions = list(&spec["versions"]);
    for (at, version) in versions.iter().enumerate() {
        if !version["schema"]["openAPIV3Schema"].is_object() {
            errors.push(FieldError::required(
                format!("spec.versions[{at}].schema.openAPIV3Schema"),
                "",
            ));
        }
    }

    let has_status = |version: &Value| version["subresources"]["status"].is_object();
    for (path, part, version) in parts(versions, "schema", "validation") {
        // Checking a large schema takes long, and most updates do not change it.
        let was_valid = old.is_some_and(|old| {
            list(&old["versions"])
                .iter()
                .any(|o| o["schema"] == *part && has_status(o) == has_status(version))
        });
        let has_status = if path == "spec.validation" {
            versions.iter().any(has_status)
        } else {
            has_status(version)
        };
        if part["openAPIV3Schema"].is_object() && !was_valid {
            schema::check(
                &part["openAPIV3Schema"],
                has_status,
                &format!("{path}.openAPIV3Schema"),
                errors,
            );
        }
    }
}

fn check_scale(scale: &Value, path: &str, errors: &mut Vec<FieldError>) {
    if !scale.is_object() {
        return;
    }
    for (name, prefixes, place) in [
        ("specReplicasPath", &[".spec."][..], "under .spec"),
        ("statusReplicasPath", &[".status."], "under .status"),
        (
            "labelSelectorPath",
            &[".spec.", ".status."],
            "under either .spec or .status",
        ),
    ] {
        let field = format!("{path}.{name}");
        let json_path = text(&scale[name]);
        if json_path.is_empty() {
            if name != "labelSelectorPath" {
                errors.push(FieldError::required(field, ""));
            }
        } else if !json_path.starts_with('.') {
            errors.push(errors::invalid(
                field,
                &scale[name],
                "must be a simple json path starting with .",
            ));
        } else if !prefixes.iter().any(|prefix| json_path.starts_with(prefix)) {
            errors.push(errors::invalid(
                field,
                &scale[name],
                &format!("should be a json path {place}"),
            ));
        }
    }
}

fn check_column(column: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let types = ["boolean", "date", "integer", "number", "string"];
    let formats = [
        "byte",
        "date",
        "date-time",
        "double",
        "float",
        "int32",
        "int64",
        "password",
    ];
    if text(&column["name"]).is_empty() {
        errors.push(FieldError::required(format!("{path}.name"), ""));
    }

    let why = format!("must be one of {}", types.join(","));
    match text(&column["type"]) {
        "" => errors.push(FieldError::required(format!("{path}.type"), &why)),
        type_ if types.contains(&type_) => {}
        _ => errors.push(errors::invalid(
            format!("{path}.type"),
            &column["type"],
            &why,
        )),
    }
    let format = text(&column["format"]);
    if !format.is_empty() && !formats.contains(&format) {
        let why = format!("must be one of {}", formats.join(","));
        errors.push(errors::invalid(
            format!("{path}.format"),
            &column["format"],
            &why,
        ));
    }

    // `JSONPath` in the error path is upstream's spelling.
    match text(&column["jsonPath"]) {
        "" => errors.push(FieldError::required(format!("{path}.JSONPath"), "")),
        json_path if json_path.starts_with('.') => {}
        _ => {
            let why = "must be a simple json path starting with .";
            errors.push(errors::invalid(
                format!("{path}.JSONPath"),
                &column["jsonPath"],
                why,
            ));
        }
    }
}

fn check_selectable_fields(
    fields: &Value,
    schema: &Schema,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let mut unique = Vec::new();
    for (at, selectable) in list(fields).iter().enumerate() {
        let field = format!("{path}[{at}].jsonPath");
        let json_path = &selectable["jsonPath"];
        if text(json_path).is_empty() {
            errors.push(FieldError::required(field, ""));
            continue;
        }
        let (found, found_schema) = match field_path::resolve(text(json_path), schema, false) {
            Ok(found) => found,
            Err(why) => {
                errors.push(errors::invalid(
                    field,
                    json_path,
                    &format!("is an invalid path: {why}"),
                ));
                continue;
            }
        };

        if found == "metadata" || found.starts_with("metadata.") {
            errors.push(errors::invalid(
                &field,
                json_path,
                "must not point to fields in metadata",
            ));
        }
        if !matches!(
            found_schema.type_,
            Type::String | Type::Boolean | Type::Integer
        ) {
            let why = "must point to a field of type string, boolean or integer. Enum string fields and strings with \
                       formats are allowed.";
            errors.push(errors::invalid(&field, json_path, why));
        }
        match unique.contains(&found) {
            true => errors.push(errors::duplicate(field, json_path)),
            false => unique.push(found),
        }
    }

    if unique.len() > limits::SELECTABLE_FIELDS_MAX {
        errors.push(errors::too_many(
            path,
            unique.len(),
            limits::SELECTABLE_FIELDS_MAX as i64,
        ));
    }
}
