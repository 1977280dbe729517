//! CSINode: the storage drivers that run on a node.

use std::collections::HashMap;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::storage_v1;
use serde_json::{Value, json};

use super::duplicates;
use crate::catalog::json_fields::remove;
use crate::catalog::{Column, Strategy, age_cell, checks, name_cell, published};

const NODE_ID_LENGTH_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct CsiNode;

impl Strategy for CsiNode {
    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let drivers = storage_v1::CSINode::of(object).spec().drivers();
        for (index, item) in drivers.iter().enumerate() {
            driver(item, &format!("spec.drivers[{index}]"), &mut errors);
        }

        let all: Vec<&str> = drivers.iter().map(|driver| driver.name()).collect();
        for (index, name) in duplicates(&all) {
            errors.push(FieldError::duplicate(
                format!("spec.drivers[{index}].name"),
                &json!(name),
            ));
        }
        errors
    }

    /// Of a registered driver, only the number of volumes may change.
    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let fixed = |driver: storage_v1::CSINodeDriver<'_>| {
            let mut fixed = driver.json().clone();
            remove(&mut fixed, "allocatable");
            (driver.name().to_owned(), fixed)
        };
        let drivers = |node| {
            storage_v1::CSINode::of(node)
                .spec()
                .drivers()
                .iter()
                .map(fixed)
        };

        let before: HashMap<String, Value> = drivers(old).collect();
        let changed = drivers(new)
            .filter(|(name, after)| before.get(name).is_some_and(|before| before != after));
        changed
            .map(|(_, after)| FieldError::invalid("spec.drivers", &after, "field is immutable"))
            .collect()
    }

    fn columns(&self) -> &[Column] {
        published("CSINode")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            storage_v1::CSINode::of(object)
                .spec()
                .drivers()
                .len()
                .into(),
            age_cell(object, now),
        ]
    }
}

fn driver(driver: storage_v1::CSINodeDriver<'_>, path: &str, errors: &mut Vec<FieldError>) {
    super::driver_name(driver.name(), &format!("{path}.name"), errors);
    match driver.node_id() {
        "" => errors.push(FieldError::required(format!("{path}.nodeID"), "")),
        id if id.len() > NODE_ID_LENGTH_MAX => {
            let detail = format!("must be {NODE_ID_LENGTH_MAX} characters or less");
            errors.push(FieldError::invalid(
                format!("{path}.nodeID"),
                &json!(id),
                &detail,
            ));
        }
        _ => {}
    }
    if let Some(count) = driver.allocatable().count().filter(|count| *count < 0) {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid(
            format!("{path}.allocatable.count"),
            &json!(count),
            detail,
        ));
    }

    let keys = driver.topology_keys().to_vec();
    for key in &keys {
        if key.is_empty() {
            errors.push(FieldError::required(path, ""));
        }
        checks::named(names::qualified_name_errors, key, path, errors);
    }
    for (_, key) in duplicates(&keys) {
        errors.push(FieldError::duplicate(path, &json!(key)));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, row};

    #[test]
    fn drivers_are_validated_and_fixed() {
        let kind = kind("storage.k8s.io", "csinodes");
        expect![[r#"
            spec.drivers[0].nodeID: Required value
            spec.drivers[1].allocatable.count: Invalid value: -1: must be greater than or equal to 0
            spec.drivers[1]: Duplicate value: "zone"
            spec.drivers[1].name: Duplicate value: "a""#]]
        .assert_eq(&invalid(
            kind,
            "{spec: {drivers: [{name: a}, {name: a, nodeID: n1, topologyKeys: [zone, zone], allocatable: {count: -1}}]}}",
        ));

        let with = |id: &str, count: u8| {
            format!(
                "{{metadata: {{name: a}}, spec: {{drivers: [{{name: d, nodeID: {id}, allocatable: {{count: {count}}}}}]}}}}"
            )
        };
        assert_eq!(invalid_update(kind, &with("n1", 2), &with("n1", 1)), "");
        assert_eq!(
            invalid_update(kind, &with("m", 1), &with("n1", 1)),
            r#"spec.drivers: Invalid value: {"name":"d","nodeID":"m"}: field is immutable"#
        );
        assert_eq!(row(kind, &with("n1", 1)), "a | 1 | <unknown>");
    }
}
