//! Group, scope and names of a definition.

use kontiki_encodings::names::{dns1035_label, dns1123_subdomain};
use serde_json::Value;

use super::{errors, list, text};
use crate::status::FieldError;

pub(super) fn check_group(spec: &Value, errors: &mut Vec<FieldError>) {
    let group = text(&spec["group"]);
    if group.is_empty() {
        errors.push(FieldError::required("spec.group", ""));
    } else if let Some(why) = dns1123_subdomain(group) {
        errors.push(errors::invalid("spec.group", &group.into(), &why));
    } else if !group.contains('.') {
        errors.push(errors::invalid(
            "spec.group",
            &group.into(),
            "should be a domain with at least one dot",
        ));
    }
}

pub(super) fn check_scope(spec: &Value, errors: &mut Vec<FieldError>) {
    check_choice(
        "spec.scope",
        &spec["scope"],
        &["Cluster", "Namespaced"],
        errors,
    );
}

pub(super) fn check_choice(
    field: &str,
    value: &Value,
    choices: &[&str],
    errors: &mut Vec<FieldError>,
) {
    match text(value) {
        "" => errors.push(FieldError::required(field, "")),
        chosen if choices.contains(&chosen) => {}
        _ => errors.push(errors::unsupported(
            field,
            value,
            &choices.iter().map(|c| (*c).into()).collect::<Vec<_>>(),
        )),
    }
}

pub(super) fn check_required(names: &Value, errors: &mut Vec<FieldError>) {
    for name in ["plural", "singular", "kind", "listKind"] {
        if text(&names[name]).is_empty() {
            errors.push(FieldError::required(format!("spec.names.{name}"), ""));
        }
    }
}

/// Also checks `status.acceptedNames`, where all names may be absent.
pub(super) fn check(names: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut check = |field: String, value: &Value, is_kind: bool| {
        let name = text(value);
        let why = match is_kind {
            false => dns1035_label(name),
            true => dns1035_label(&name.to_lowercase())
                .map(|why| format!("may have mixed case, but should otherwise match: {why}")),
        };
        if let Some(why) = why {
            errors.push(errors::invalid(format!("{path}.{field}"), value, &why));
        }
    };

    for name in ["plural", "singular", "kind", "listKind"] {
        if !text(&names[name]).is_empty() {
            check(
                name.to_owned(),
                &names[name],
                matches!(name, "kind" | "listKind"),
            );
        }
    }
    for name in ["shortNames", "categories"] {
        list(&names[name])
            .iter()
            .enumerate()
            .for_each(|(at, value)| check(format!("{name}[{at}]"), value, false));
    }

    if !text(&names["kind"]).is_empty() && names["kind"] == names["listKind"] {
        let why = "kind and listKind may not be the same";
        errors.push(errors::invalid(
            format!("{path}.listKind"),
            &names["listKind"],
            why,
        ));
    }
}
