//! Helpers for the tests of the kinds: objects as YAML in, readable lines out.

use serde_json::Value;

use super::{Context, Kind, User};

/// Five minutes after the creation time of test objects.
pub(crate) const NOW: &str = "2026-01-01T00:05:00Z";

pub(crate) fn object(yaml: &str) -> Value {
    kontiki_schema::strict::plain_yaml(yaml.as_bytes()).expect("valid YAML")
}

pub(crate) fn yaml(object: &Value) -> String {
    kontiki_schema::yaml::to_string(object)
}

pub(crate) fn context() -> Context {
    Context {
        now: NOW.to_owned(),
        uid: "0f8fad5b-d9cb-469f-a165-70867728950e".to_owned(),
        name_suffix: "x7k2p".to_owned(),
        user: User::new("admin", Vec::new()),
    }
}

/// The object as stored by a create, before allocation.
pub(crate) fn created_value(kind: &Kind, yaml: &str) -> Value {
    let mut value = object(yaml);
    value["metadata"]["uid"] = context().uid.into();
    kind.strategy.default(&mut value);
    kind.strategy.choose_unset(&mut value);
    kind.strategy.prepare_for_create(&mut value, &context());
    super::json_fields::remove(&mut value["metadata"], "uid");
    value
}

/// [`created_value`] as YAML.
pub(crate) fn created(kind: &Kind, source: &str) -> String {
    yaml(&created_value(kind, source))
}

/// Validation errors after defaulting, one `field: message` a line.
pub(crate) fn invalid(kind: &Kind, yaml: &str) -> String {
    let mut value = object(yaml);
    kind.strategy.default(&mut value);
    kind.strategy.choose_unset(&mut value);
    lines(
        &[
            kind.strategy.validate(&value),
            kind.strategy.validate_create(&value),
        ]
        .concat(),
    )
}

/// Validation errors of an update after defaulting, one `field: message` a line.
pub(crate) fn invalid_update(kind: &Kind, new: &str, old: &str) -> String {
    let (mut new, mut old) = (object(new), object(old));
    kind.strategy.default(&mut new);
    kind.strategy.choose_unset(&mut new);
    kind.strategy.default(&mut old);
    kind.strategy.choose_unset(&mut old);
    lines(&kind.strategy.validate_update(&new, &old))
}

pub(crate) fn lines(errors: &[kontiki_schema::status::FieldError]) -> String {
    errors
        .iter()
        .map(|e| format!("{}: {}", e.field, e.message))
        .collect::<Vec<_>>()
        .join("\n")
}

/// The cells of the table row, joined by ` | `.
pub(crate) fn row(kind: &Kind, yaml: &str) -> String {
    let cells = kind.strategy.cells(&object(yaml), NOW);
    assert_eq!(
        cells.len(),
        kind.strategy.columns().len(),
        "one cell for each column"
    );
    let shown = |cell: &Value| {
        cell.as_str()
            .map_or_else(|| cell.to_string(), str::to_owned)
    };
    cells.iter().map(shown).collect::<Vec<_>>().join(" | ")
}

/// Validation errors of a change of the status, one `field: message` a line.
pub(super) fn invalid_status_update(kind: &Kind, new: &str, old: &str) -> String {
    lines(
        &kind
            .strategy
            .validate_subresource_update(&object(new), &object(old), "status"),
    )
}
