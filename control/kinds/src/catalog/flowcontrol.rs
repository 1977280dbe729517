//! Kinds of `flowcontrol.apiserver.k8s.io`: which requests the API server serves first.

use std::collections::HashSet;

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::meta_v1;
use serde_json::{Value, json};

use super::json_fields::items;

pub(crate) mod flow_schema;
pub(crate) mod priority_level_configuration;

/// The types of conditions must be unique.
fn conditions(object: &Value, errors: &mut Vec<FieldError>) {
    let conditions = items(object, "/status/conditions");
    let mut seen = HashSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let path = format!("status.conditions[{index}].type");
        let name = meta_v1::Condition::of(condition).type_();
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(path.as_str(), &json!(name)));
        }
        if name.is_empty() {
            errors.push(FieldError::required(path, ""));
        }
    }
}
