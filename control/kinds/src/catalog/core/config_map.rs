//! ConfigMap: configuration data for pods.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use crate::catalog::{AGE_COLUMN, Column, NAME_COLUMN, Strategy, age_cell, json_fields, name_cell};

/// Total size of the data of a ConfigMap or Secret in bytes; larger ones are rejected with 422, as
/// upstream does.
pub(super) const CONFIG_SIZE_MAX: usize = 1024 * 1024;

static COLUMNS: [Column; 3] = [
    NAME_COLUMN,
    Column::text("Data", "Number of keys in data and binaryData."),
    AGE_COLUMN,
];

#[derive(Debug)]
pub(crate) struct ConfigMap;

impl Strategy for ConfigMap {
    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let config_map = core_v1::ConfigMap::of(object);
        let mut errors = Vec::new();
        let mut size = 0;
        for (key, value) in config_map.data().iter() {
            errors.extend(key_error("data", key));
            size += value.len();
            if config_map.binary_data().get(key).is_some() {
                let detail = "duplicate of key present in binaryData";
                errors.push(FieldError::invalid(
                    format!("data[{key}]"),
                    &Value::from(key),
                    detail,
                ));
            }
        }

        for (key, value) in config_map.binary_data().iter() {
            errors.extend(key_error("binaryData", key));
            // The size after decoding base64.
            size += value.trim_end_matches('=').len() * 3 / 4;
        }

        if size > CONFIG_SIZE_MAX {
            errors.push(FieldError::too_long("", CONFIG_SIZE_MAX));
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        immutable_errors(new, old, &["data", "binaryData"])
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let config_map = core_v1::ConfigMap::of(object);
        let count = config_map.data().iter().count() + config_map.binary_data().iter().count();
        vec![name_cell(object), count.into(), age_cell(object, now)]
    }
}

/// Validates a key of a ConfigMap or Secret.
pub(super) fn key_error(field: &str, key: &str) -> Option<FieldError> {
    let message = names::config_key(key)?;
    Some(FieldError::invalid(
        format!("{field}[{key}]"),
        &Value::from(key),
        &message,
    ))
}

/// Rejects changes to the data of an object marked `immutable`, and removal of the mark.
pub(super) fn immutable_errors(new: &Value, old: &Value, data_fields: &[&str]) -> Vec<FieldError> {
    if !json_fields::flag(old, "/immutable") {
        return Vec::new();
    }

    let detail = "field is immutable when `immutable` is set";
    let mut errors = Vec::new();
    if !json_fields::flag(new, "/immutable") {
        errors.push(FieldError::forbidden("immutable", detail));
    }

    let changed = |field: &&&str| {
        let count = |object: &Value| json_fields::entries(object, &format!("/{field}")).count();
        // An absent map and an empty one are the same.
        new.get(**field) != old.get(**field) && count(new) + count(old) > 0
    };
    errors.extend(
        data_fields
            .iter()
            .filter(changed)
            .map(|field| FieldError::forbidden(*field, detail)),
    );
    errors
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;
    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, row};

    #[test]
    fn keys_are_validated() {
        expect![[r#"
            data[a/b]: Invalid value: "a/b": a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')
            data[twice]: Invalid value: "twice": duplicate of key present in binaryData"#]]
        .assert_eq(&invalid(kind("", "configmaps"), "{data: {a/b: x, twice: y, fine: z}, binaryData: {twice: eA==}}"));
    }

    #[test]
    fn an_immutable_config_map_cannot_change() {
        let old = "{immutable: true, data: {a: b}}";
        assert_eq!(invalid_update(kind("", "configmaps"), old, old), "");
        expect![[r"
            immutable: Forbidden: field is immutable when `immutable` is set
            data: Forbidden: field is immutable when `immutable` is set"]]
        .assert_eq(&invalid_update(
            kind("", "configmaps"),
            "{data: {a: c}}",
            old,
        ));
    }

    #[test]
    fn more_than_a_mebibyte_is_rejected() {
        let object = json!({"data": {"a": "x".repeat(CONFIG_SIZE_MAX + 1)}});
        assert_eq!(
            kind("", "configmaps").strategy.validate(&object),
            [FieldError::too_long("", 1_048_576)]
        );
    }

    #[test]
    fn the_row_counts_keys() {
        let map = "{metadata: {name: m, creationTimestamp: '2026-01-01T00:00:00Z'}, data: {a: b}, binaryData: {c: eA==}}";
        expect!["m | 2 | 5m"].assert_eq(&row(kind("", "configmaps"), map));
    }

    #[test]
    fn binary_data_may_fill_the_limit() {
        let encoded = "AAAA".repeat(CONFIG_SIZE_MAX / 3) + "AA==";
        assert_eq!(
            ConfigMap.validate(&json!({"binaryData": {"a": encoded}})),
            []
        );
    }
}
