//! DeviceClass: devices that are requested by one name.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::resource_v1;
use serde_json::{Value, json};

use super::resource_claim::{driver_config, selectors};
use crate::catalog::{Strategy, checks};

#[derive(Debug)]
pub(crate) struct DeviceClass;

impl Strategy for DeviceClass {
    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let class = resource_v1::DeviceClass::of(object);
        let mut errors = Vec::new();
        selectors(class.spec().selectors(), "spec.selectors", &mut errors);
        for (index, config) in class.spec().config().iter().enumerate() {
            driver_config(
                config.opaque(),
                &format!("spec.config[{index}]"),
                &mut errors,
            );
        }

        if let Some(name) = class.spec().extended_resource_name() {
            let path = "spec.extendedResourceName";
            if !name.contains('/') {
                let detail = "a name must be a domain-prefixed path, such as 'example.com/my-prop'";
                errors.push(FieldError::invalid(path, &json!(name), detail));
            }
            checks::named(
                |name| names::qualified_name_errors(name).pop(),
                name,
                path,
                &mut errors,
            );
        }
        errors
    }
}
