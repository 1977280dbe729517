//! Group, scope and names of a definition.

use kontiki_encodings::names::{dns1035_label, dns1123_subdomain};

use super::{errors, invalid};
use crate::status::FieldError;
use crate::typed::apiextensions_v1::CustomResourceDefinitionNames as Names;

pub(super) fn check_group(group: &str, errors: &mut Vec<FieldError>) {
    if group.is_empty() {
        errors.push(FieldError::required("spec.group", ""));
    } else if let Some(why) = dns1123_subdomain(group) {
        errors.push(invalid("spec.group", group, &why));
    } else if !group.contains('.') {
        errors.push(invalid(
            "spec.group",
            group,
            "should be a domain with at least one dot",
        ));
    }
}

pub(super) fn check_scope(scope: &str, errors: &mut Vec<FieldError>) {
    check_choice("spec.scope", scope, &["Cluster", "Namespaced"], errors);
}

pub(super) fn check_choice(
    field: &str,
    value: &str,
    choices: &[&str],
    errors: &mut Vec<FieldError>,
) {
    match value {
        "" => errors.push(FieldError::required(field, "")),
        chosen if choices.contains(&chosen) => {}
        _ => errors.push(errors::unsupported(
            field,
            &value.into(),
            &choices.iter().map(|c| (*c).into()).collect::<Vec<_>>(),
        )),
    }
}

pub(super) fn check_required(names: Names<'_>, errors: &mut Vec<FieldError>) {
    for (field, name) in main_names(names) {
        if name.is_empty() {
            errors.push(FieldError::required(format!("spec.names.{field}"), ""));
        }
    }
}

/// Checks the names of a definition. It also serves for `status.acceptedNames`, where all names may
/// be absent.
pub(super) fn check(names: Names<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let mut check = |field: &str, name: &str| {
        let why = if matches!(field, "kind" | "listKind") {
            dns1035_label(&name.to_lowercase())
                .map(|why| format!("may have mixed case, but should otherwise match: {why}"))
        } else {
            dns1035_label(name)
        };
        if let Some(why) = why {
            errors.push(invalid(format!("{path}.{field}"), name, &why));
        }
    };

    for (field, name) in main_names(names) {
        if !name.is_empty() {
            check(field, name);
        }
    }
    for (field, list) in [
        ("shortNames", names.short_names()),
        ("categories", names.categories()),
    ] {
        for (at, name) in list.iter().enumerate() {
            check(&format!("{field}[{at}]"), name);
        }
    }

    if !names.kind().is_empty() && names.kind() == names.list_kind() {
        let why = "kind and listKind may not be the same";
        errors.push(invalid(format!("{path}.listKind"), names.list_kind(), why));
    }
}

fn main_names(names: Names<'_>) -> [(&'static str, &str); 4] {
    [
        ("plural", names.plural()),
        ("singular", names.singular()),
        ("kind", names.kind()),
        ("listKind", names.list_kind()),
    ]
}
