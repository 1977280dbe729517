//! VolumeAttributesClass: parameters of volumes that can change during their life, such as
//! throughput.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::storage_v1;
use serde_json::Value;

use crate::catalog::{Column, Strategy, age_cell, name_cell, published};

#[derive(Debug)]
pub(crate) struct VolumeAttributesClass;

impl Strategy for VolumeAttributesClass {
    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let class = storage_v1::VolumeAttributesClass::of(object);
        let mut errors = Vec::new();
        super::provisioner(class.driver_name(), "driverName", &mut errors);
        super::parameters(object, &mut errors);
        if class.parameters().is_empty() {
            errors.push(FieldError::required(
                "parameters",
                "must contain at least one key/value pair",
            ));
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let changed = ["driverName", "parameters"]
            .into_iter()
            .filter(|field| new.get(field) != old.get(field));
        changed
            .map(|field| {
                FieldError::forbidden(field, &format!("updates to {field} are forbidden."))
            })
            .collect()
    }

    fn columns(&self) -> &[Column] {
        published("VolumeAttributesClass")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            storage_v1::VolumeAttributesClass::of(object)
                .driver_name()
                .into(),
            age_cell(object, now),
        ]
    }
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, row};

    #[test]
    fn parameters_are_mandatory_and_fixed() {
        let kind = kind("storage.k8s.io", "volumeattributesclasses");

        assert_eq!(
            invalid(kind, "{driverName: d}"),
            "parameters: Required value: must contain at least one key/value pair"
        );
        assert_eq!(
            invalid_update(
                kind,
                "{driverName: d, parameters: {a: b}}",
                "{driverName: d, parameters: {a: c}}"
            ),
            "parameters: Forbidden: updates to parameters are forbidden."
        );
        assert_eq!(
            row(kind, "{metadata: {name: a}, driverName: d}"),
            "a | d | <unknown>"
        );
    }
}
