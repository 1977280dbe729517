//! CSIStorageCapacity: how much storage a driver has left in a part of the cluster.

use kontiki_rules::names;
use kontiki_rules::quantity;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::storage_v1;
use serde_json::Value;

use crate::catalog::{
    CREATED_AT_COLUMNS, Column, Strategy, checks, created_at_cells, field_rules, label_selector,
};

#[derive(Debug)]
pub(crate) struct CsiStorageCapacity;

impl Strategy for CsiStorageCapacity {
    fn default(&self, object: &mut Value) {
        for field in ["capacity", "maximumVolumeSize"] {
            if let Some(amount) = object.get_mut(field)
                && let Ok(canonical) = quantity::canonical(amount)
            {
                *amount = canonical.into();
            }
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let csi_storage_capacity = storage_v1::CSIStorageCapacity::of(object);
        let mut errors = Vec::new();
        errors.extend(label_selector::errors(
            csi_storage_capacity.node_topology().json(),
            "nodeTopology",
        ));
        checks::named(
            names::dns1123_subdomain,
            csi_storage_capacity.storage_class_name(),
            "storageClassName",
            &mut errors,
        );
        if let Some(capacity) = object.get("capacity") {
            field_rules::resource_amount("storage", capacity, "capacity", &mut errors);
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["nodeTopology", "storageClassName"])
    }

    fn columns(&self) -> &[Column] {
        &CREATED_AT_COLUMNS
    }

    fn cells(&self, object: &Value, _now: &str) -> Vec<Value> {
        created_at_cells(object)
    }
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update};

    #[test]
    fn the_class_is_fixed_and_the_capacity_is_not() {
        let kind = kind("storage.k8s.io", "csistoragecapacities");
        let old = "{storageClassName: a, capacity: 1Gi}";

        assert_eq!(
            invalid_update(kind, "{storageClassName: a, capacity: 2Gi}", old),
            ""
        );
        assert_eq!(
            invalid_update(kind, "{storageClassName: b, capacity: 1Gi}", old),
            "storageClassName: Invalid value: \"b\": field is immutable"
        );
        assert!(
            invalid(kind, "{storageClassName: a, capacity: -1}")
                .starts_with("capacity: Invalid value")
        );
    }
}
