//! StorageVersionMigration: asks to rewrite all objects of a resource in the current storage
//! version.

use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_rules::names;
use kontiki_schema::status::{FieldError, qualified_resource};
use kontiki_schema::typed::storagemigration_v1;
use serde_json::Value;

use crate::catalog::{Column, Strategy, checks, name_cell, published};

#[derive(Debug)]
pub(crate) struct StorageVersionMigration;

impl Strategy for StorageVersionMigration {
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
        let migration = storagemigration_v1::StorageVersionMigration::of(object);
        let mut errors = Vec::new();
        let resource = migration.spec().resource().resource();
        let group = migration.spec().resource().group();
        if resource.is_empty() {
            errors.push(FieldError::required(
                "spec.resource.resource",
                "resource is required to be set",
            ));
        } else {
            checks::named(
                names::dns1035_label,
                resource,
                "spec.resource.resource",
                &mut errors,
            );
        }

        if !group.is_empty() {
            checks::named(
                names::dns1123_subdomain,
                group,
                "spec.resource.group",
                &mut errors,
            );
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["spec"])
    }

    fn columns(&self) -> &[Column] {
        published("StorageVersionMigration")
    }

    fn cells(&self, object: &Value, _now: &str) -> Vec<Value> {
        let migration = storagemigration_v1::StorageVersionMigration::of(object);
        let resource = qualified_resource(
            migration.spec().resource().group(),
            migration.spec().resource().resource(),
        );
        let conditions = migration
            .status()
            .conditions()
            .iter()
            .filter(|c| ConditionStatus::True.is(c.status()));
        let state = conditions
            .map(|condition| condition.type_())
            .next_back()
            .unwrap_or("Unknown");
        vec![name_cell(object), resource.into(), state.into()]
    }
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    #[test]
    fn a_resource_is_mandatory() {
        let kind = kind("storagemigration.k8s.io", "storageversionmigrations");
        assert_eq!(
            invalid(kind, "{spec: {}}"),
            "spec.resource.resource: Required value: resource is required to be set"
        );
        let migration = "{metadata: {name: a}, spec: {resource: {group: apps, resource: deployments}},
                          status: {conditions: [{type: Running, status: 'False'}, {type: Succeeded, status: 'True'}]}}";
        assert_eq!(row(kind, migration), "a | deployments.apps | Succeeded");
    }
}
