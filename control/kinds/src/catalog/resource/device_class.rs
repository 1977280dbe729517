//! DeviceClass: devices that are requested by one name.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use serde_json::{Value, json};

use super::resource_claim::{driver_config, selectors};
use crate::catalog::json_fields::items;
use crate::catalog::{Strategy, checks};

#[derive(Debug)]
pub(crate) struct DeviceClass;

impl Strategy for DeviceClass {
    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        selectors(
            items(object, "/spec/selectors"),
            "spec.selectors",
            &mut errors,
        );
        for (index, config) in items(object, "/spec/config").iter().enumerate() {
            driver_config(config, &format!("spec.config[{index}]"), &mut errors);
        }
        if let Some(name) = object["spec"]["extendedResourceName"].as_str() {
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
