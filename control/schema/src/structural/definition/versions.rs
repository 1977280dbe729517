//! The versions of a definition, and what each of them has: a schema, subresources, printer
//! columns, selectable fields.

use std::collections::HashSet;

use kontiki_encodings::names::dns1035_label;
use serde_json::Value;

use super::schema::Structure;
use super::{Spec, errors, invalid, schema};
use crate::limits;
use crate::status::FieldError;
use crate::structural::field_path::{self, Notation};
use crate::structural::schema::{Schema, Type};
use crate::typed::{Items, apiextensions_v1 as v1};

type Version<'a> = v1::CustomResourceDefinitionVersion<'a>;
type Versions<'a> = Items<'a, Version<'a>>;

/// A field that each version has for itself.
#[derive(Clone, Copy)]
enum Part {
    Schema,
    Subresources,
    Columns,
    SelectableFields,
}

/// A version that has a [`Part`], and where errors in that part are reported.
struct Holder<'a> {
    version: Version<'a>,
    path: String,
    /// Whether the version stands for all, because they have the same.
    is_shared: bool,
}

impl Part {
    fn name(self) -> &'static str {
        match self {
            Self::Schema => "schema",
            Self::Subresources => "subresources",
            Self::Columns => "additionalPrinterColumns",
            Self::SelectableFields => "selectableFields",
        }
    }

    /// Its name in the spec of upstream's internal type.
    fn shared_name(self) -> &'static str {
        match self {
            Self::Schema => "validation",
            other => other.name(),
        }
    }

    fn of<'a>(self, version: Version<'a>) -> &'a Value {
        match self {
            Self::Schema => version.schema().json(),
            Self::Subresources => version.subresources().json(),
            Self::Columns => version.additional_printer_columns().json(),
            Self::SelectableFields => version.selectable_fields().json(),
        }
    }
}

pub(super) fn check(spec: Spec<'_>, old: Option<Spec<'_>>, errors: &mut Vec<FieldError>) {
    let versions = spec.versions();
    check_names(versions, errors);
    check_schemas(spec, old, errors);
    for Holder { version, path, .. } in holders(versions, Part::Subresources) {
        if let Some(scale) = version.subresources().scale().present() {
            check_scale(scale, &format!("{path}.scale"), errors);
        }
    }

    for Holder { version, path, .. } in holders(versions, Part::Columns) {
        for (at, column) in version.additional_printer_columns().iter().enumerate() {
            check_column(column, &format!("{path}[{at}]"), errors);
        }
    }

    for Holder { version, path, .. } in holders(versions, Part::SelectableFields) {
        if let Ok(schema) = Schema::read(version.schema().open_apiv3_schema()) {
            check_selectable_fields(version.selectable_fields(), &schema, &path, errors);
        }
    }
}

/// The versions that have the part; only the first if all have the same.
fn holders(versions: Versions<'_>, part: Part) -> Vec<Holder<'_>> {
    // Upstream validates its internal type, which moves shared values up to `spec`. Error paths
    // show that.
    if let Some(first) = versions.first()
        && !part.of(first).is_null()
        && versions
            .iter()
            .all(|version| part.of(version) == part.of(first))
    {
        return vec![Holder {
            version: first,
            path: format!("spec.{}", part.shared_name()),
            is_shared: true,
        }];
    }

    versions
        .iter()
        .enumerate()
        .filter(|(_, version)| !part.of(*version).is_null())
        .map(|(at, version)| Holder {
            version,
            path: format!("spec.versions[{at}].{}", part.name()),
            is_shared: false,
        })
        .collect()
}

fn check_names(versions: Versions<'_>, errors: &mut Vec<FieldError>) {
    for (at, version) in versions.iter().enumerate() {
        let path = format!("spec.versions[{at}]");
        if let Some(why) = dns1035_label(version.name()) {
            errors.push(invalid(format!("{path}.name"), version.name(), &why));
        }
        if let Some(why) = bad_deprecation(version) {
            errors.push(invalid(
                format!("{path}.deprecationWarning"),
                version.deprecation_warning(),
                &why,
            ));
        }
    }

    let names: HashSet<&str> = versions.iter().map(|version| version.name()).collect();
    if names.len() < versions.len() {
        errors.push(errors::invalid_without_value(
            "spec.versions",
            "must contain unique version names",
        ));
    }
    if versions.iter().filter(|version| version.storage()).count() != 1 {
        let why = "must have exactly one version marked as storage version";
        errors.push(errors::invalid_without_value("spec.versions", why));
    }
}

fn bad_deprecation(version: Version<'_>) -> Option<String> {
    let warning = version.deprecation_warning()?;
    if !version.deprecated() {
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

fn check_schemas(spec: Spec<'_>, old: Option<Spec<'_>>, errors: &mut Vec<FieldError>) {
    let versions = spec.versions();
    let prunes = !spec.preserve_unknown_fields();

    // A definition that was made through `v1beta1` may go on without schemas, or with schemas that
    // are not structural, for as long as it prunes nothing.
    let lacks_schema = |version: Version<'_>| !version.schema().open_apiv3_schema().is_present();
    let had_schemas = !old.is_some_and(|old| old.versions().iter().any(lacks_schema));
    for (at, version) in versions.iter().enumerate() {
        if lacks_schema(version) && (had_schemas || (prunes && version.served())) {
            let path = format!("spec.versions[{at}].schema.openAPIV3Schema");
            let why = if had_schemas {
                ""
            } else {
                "because otherwise all fields are pruned"
            };
            errors.push(FieldError::required(path, why));
        }
    }

    let is_loose =
        |version: Version<'_>| !schema::is_structural(version.schema().open_apiv3_schema().json());
    let structure = if !prunes && old.is_some_and(|old| old.versions().iter().any(is_loose)) {
        Structure::Optional
    } else {
        Structure::Required
    };
    // The start of pruning makes an old schema mean something else.
    let old = old.filter(|old| old.preserve_unknown_fields() == spec.preserve_unknown_fields());

    let has_status = |version: Version<'_>| version.subresources().status().is_present();
    for holder in holders(versions, Part::Schema) {
        let version = holder.version;
        // Checking a large schema takes long, and most updates do not change it.
        let was_valid = old.is_some_and(|old| {
            old.versions()
                .iter()
                .any(|o| o.schema() == version.schema() && has_status(o) == has_status(version))
        });
        let has_status = if holder.is_shared {
            versions.iter().any(has_status)
        } else {
            has_status(version)
        };
        let root = version.schema().open_apiv3_schema();
        if root.is_present() && !was_valid {
            schema::check(
                root.json(),
                has_status,
                structure,
                &format!("{}.openAPIV3Schema", holder.path),
                errors,
            );
        }
    }
}

fn check_scale(
    scale: v1::CustomResourceSubresourceScale<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let mut check = |name: &str, json_path: &str, prefixes: &[&str], parent: &str| {
        let field = format!("{path}.{name}");
        if json_path.is_empty() {
            errors.push(FieldError::required(field, ""));
        } else if !json_path.starts_with('.') {
            let why = "must be a simple json path starting with .";
            errors.push(invalid(field, json_path, why));
        } else if !prefixes.iter().any(|prefix| json_path.starts_with(prefix)) {
            let why = format!("should be a json path under {parent}");
            errors.push(invalid(field, json_path, &why));
        }
    };

    let wanted = scale.spec_replicas_path();
    check("specReplicasPath", wanted, &[".spec."], ".spec");
    let current = scale.status_replicas_path();
    check("statusReplicasPath", current, &[".status."], ".status");
    if let Some(selector) = scale.label_selector_path().filter(|it| !it.is_empty()) {
        check(
            "labelSelectorPath",
            selector,
            &[".spec.", ".status."],
            "either .spec or .status",
        );
    }
}

fn check_column(
    column: v1::CustomResourceColumnDefinition<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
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
    if column.name().is_empty() {
        errors.push(FieldError::required(format!("{path}.name"), ""));
    }

    let why = format!("must be one of {}", types.join(","));
    match column.type_() {
        "" => errors.push(FieldError::required(format!("{path}.type"), &why)),
        type_ if types.contains(&type_) => {}
        _ => errors.push(invalid(format!("{path}.type"), column.type_(), &why)),
    }
    let format = column.format();
    if !format.is_empty() && !formats.contains(&format) {
        let why = format!("must be one of {}", formats.join(","));
        errors.push(invalid(format!("{path}.format"), format, &why));
    }

    // `JSONPath` in the error path is upstream's spelling.
    match column.json_path() {
        "" => errors.push(FieldError::required(format!("{path}.JSONPath"), "")),
        json_path if json_path.starts_with('.') => {}
        _ => {
            let why = "must be a simple json path starting with .";
            errors.push(invalid(format!("{path}.JSONPath"), column.json_path(), why));
        }
    }
}

fn check_selectable_fields(
    fields: Items<'_, v1::SelectableField<'_>>,
    schema: &Schema,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let mut unique = Vec::new();
    for (at, selectable) in fields.iter().enumerate() {
        let field = format!("{path}[{at}].jsonPath");
        let json_path = selectable.json_path();
        if json_path.is_empty() {
            errors.push(FieldError::required(field, ""));
            continue;
        }
        let found = match field_path::resolve(json_path, schema, Notation::Dots) {
            Ok(found) => found,
            Err(why) => {
                errors.push(invalid(
                    field,
                    json_path,
                    &format!("is an invalid path: {why}"),
                ));
                continue;
            }
        };

        if found.path == "metadata" || found.path.starts_with("metadata.") {
            errors.push(invalid(
                &field,
                json_path,
                "must not point to fields in metadata",
            ));
        }
        if !matches!(
            found.schema.type_,
            Type::String | Type::Boolean | Type::Integer
        ) {
            let why = "must point to a field of type string, boolean or integer. Enum string fields and strings with \
                       formats are allowed.";
            errors.push(invalid(&field, json_path, why));
        }
        if unique.contains(&found.path) {
            errors.push(errors::duplicate(field, &json_path.into()))
        } else {
            unique.push(found.path)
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
