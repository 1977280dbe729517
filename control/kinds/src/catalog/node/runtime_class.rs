//! RuntimeClass: selects the container runtime of a pod, and adds its overhead.

use std::collections::HashSet;

use kontiki_rules::names;
use kontiki_rules::quantity;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::node_v1;
use serde_json::Value;

use crate::catalog::core::pod;
use crate::catalog::{Column, Strategy, age_cell, checks, field_rules, name_cell, published};

#[derive(Debug)]
pub(crate) struct RuntimeClass;

impl Strategy for RuntimeClass {
    fn default(&self, object: &mut Value) {
        let mut class = node_v1::RuntimeClass::edit(object);
        quantity::canonicalise_list(class.overhead().pod_fixed().json_mut());
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let class = node_v1::RuntimeClass::of(object);
        let mut errors = Vec::new();
        checks::required_name(
            names::dns1123_label,
            class.handler(),
            "handler",
            &mut errors,
        );
        // Upstream validates the overhead as a container's limits, hence the path.
        for (name, amount) in class.overhead().pod_fixed().iter() {
            field_rules::resource_amount(
                name,
                amount,
                &format!("overhead.limits[{name}]"),
                &mut errors,
            );
        }

        field_rules::labels(
            class.scheduling().node_selector(),
            "scheduling.nodeSelector",
            &mut errors,
        );
        let tolerations = class.scheduling().tolerations();
        pod::validate::tolerations(tolerations, "scheduling.tolerations", &mut errors);
        let mut seen = HashSet::new();
        for (index, toleration) in tolerations.iter().enumerate() {
            if !seen.insert(toleration.json()) {
                errors.push(FieldError::duplicate(
                    format!("scheduling.tolerations[{index}]"),
                    toleration.json(),
                ));
            }
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["handler"])
    }

    fn columns(&self) -> &[Column] {
        published("RuntimeClass")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            node_v1::RuntimeClass::of(object).handler().into(),
            age_cell(object, now),
        ]
    }
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, row};

    #[test]
    fn the_handler_is_mandatory_and_fixed() {
        let kind = kind("node.k8s.io", "runtimeclasses");
        assert_eq!(invalid(kind, "{}"), "handler: Required value");
        assert_eq!(
            invalid_update(kind, "{handler: a}", "{handler: b}"),
            "handler: Invalid value: \"a\": field is immutable"
        );
        assert_eq!(
            row(kind, "{metadata: {name: a}, handler: runc}"),
            "a | runc | <unknown>"
        );
    }
}
