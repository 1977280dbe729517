//! DeviceClass: devices that are requested by one name.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::resource_v1;
use serde_json::{Value, json};

use super::fields::{self, DRIVER_CONFIGS_MAX};
use crate::catalog::{Strategy, checks};

#[derive(Debug)]
pub(crate) struct DeviceClass;

impl Strategy for DeviceClass {
    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        validate(object)
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::introduced(validate, new, old)
    }
}

fn validate(object: &Value) -> Vec<FieldError> {
    let spec = resource_v1::DeviceClass::of(object).spec();
    let mut errors = Vec::new();
    fields::selectors(spec.selectors(), "spec.selectors", &mut errors);
    for (config, path) in fields::bounded(
        spec.config(),
        DRIVER_CONFIGS_MAX,
        "spec.config",
        &mut errors,
    ) {
        fields::driver_config(config.opaque(), &path, &mut errors);
    }

    if let Some(name) = spec.extended_resource_name() {
        let path = "spec.extendedResourceName";
        if !name.contains('/') {
            let detail = "a name must be a domain-prefixed path, such as 'example.com/my-prop'";
            errors.push(FieldError::invalid(path, &json!(name), detail));
        } else if name.contains("kubernetes.io/") || name.starts_with("requests.") {
            let detail = "must be a valid extended resource name";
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
