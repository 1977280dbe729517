//! PriorityClass: which pods are scheduled first, and may evict others.

use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::scheduling_v1;
use serde_json::Value;

use crate::catalog::{Column, Strategy, age_cell, checks, name_cell, published};

/// The classes that every cluster has, and that only the system creates.
pub const SYSTEM_CLASSES: [(&str, i64); 2] = [
    ("system-node-critical", 2_000_001_000),
    ("system-cluster-critical", 2_000_000_000),
];
pub(crate) const PREEMPTION_POLICIES: [&str; 2] = ["PreemptLowerPriority", "Never"];
const VALUE_MAX: i64 = 1_000_000_000;

#[derive(Debug)]
pub(crate) struct PriorityClass;

impl Strategy for PriorityClass {
    fn default(&self, object: &mut Value) {
        let mut class = scheduling_v1::PriorityClass::edit(object);
        class
            .preemption_policy()
            .set_default("PreemptLowerPriority");
        // Go's encoder always writes this field.
        class.value().set_default(0);
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let class = scheduling_v1::PriorityClass::of(object);
        let mut errors = Vec::new();
        let path = "preemptionPolicy";
        let name = class.metadata().name();
        let value = class.value();

        if name.starts_with("system-") {
            if let Some(error) = system_class_error(name, value, class.global_default()) {
                let detail =
                    "priority class names with 'system-' prefix are reserved for system use only";
                errors.push(FieldError::forbidden(
                    "metadata.name",
                    &format!("{detail}. error: {error}"),
                ));
            }
        } else if value > VALUE_MAX {
            let detail = format!("maximum allowed value of a user defined priority is {VALUE_MAX}");
            errors.push(FieldError::forbidden("value", &detail));
        }

        match class.preemption_policy().unwrap_or_default() {
            "" => errors.push(FieldError::required(path, "")),
            policy => checks::one_of(policy, &PREEMPTION_POLICIES, path, &mut errors),
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        if scheduling_v1::PriorityClass::of(new).value()
            != scheduling_v1::PriorityClass::of(old).value()
        {
            errors.push(FieldError::forbidden(
                "value",
                "may not be changed in an update.",
            ));
        }
        errors.extend(checks::immutable(new, old, &["preemptionPolicy"]));
        errors
    }

    fn check_delete(&self, object: &Value) -> Result<(), ApiError> {
        let name = scheduling_v1::PriorityClass::of(object).metadata().name();
        if SYSTEM_CLASSES.iter().any(|(system, _)| *system == name) {
            let why = "this is a system priority class and cannot be deleted";
            return Err(ApiError::forbidden(
                "scheduling.k8s.io",
                "priorityclasses",
                name,
                why,
            ));
        }
        Ok(())
    }

    fn columns(&self) -> &[Column] {
        published("PriorityClass")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let class = scheduling_v1::PriorityClass::of(object);
        vec![
            name_cell(object),
            class.value().into(),
            class.global_default().into(),
            age_cell(object, now),
            class.preemption_policy().unwrap_or_default().into(),
        ]
    }
}

fn system_class_error(name: &str, value: i64, is_default: bool) -> Option<String> {
    match SYSTEM_CLASSES.iter().find(|(system, _)| *system == name) {
        None => Some(format!("{name} is not a known system priority class")),
        Some((_, wanted)) if *wanted != value => {
            Some(format!("value of {name} PriorityClass must be {wanted}"))
        }
        Some(_) if is_default => Some(format!(
            "globalDefault of {name} PriorityClass must be false"
        )),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, row};

    #[test]
    fn high_values_are_reserved_for_the_system() {
        let table = [
            ("{metadata: {name: a}, value: 1000000000}", ""),
            (
                "{metadata: {name: a}, value: 1000000001}",
                "value: Forbidden: maximum allowed value of a user defined priority is 1000000000",
            ),
            (
                "{metadata: {name: system-node-critical}, value: 2000001000}",
                "",
            ),
            (
                "{metadata: {name: system-a}, value: 1}",
                "metadata.name: Forbidden: priority class names with 'system-' prefix are reserved for system use only. \
                 error: system-a is not a known system priority class",
            ),
        ];
        for (class, expected) in table {
            assert_eq!(
                invalid(kind("scheduling.k8s.io", "priorityclasses"), class),
                expected,
                "{class}"
            );
        }
    }

    #[test]
    fn the_value_is_immutable() {
        let kind = kind("scheduling.k8s.io", "priorityclasses");
        assert_eq!(
            invalid_update(kind, "{value: 2}", "{value: 1}"),
            "value: Forbidden: may not be changed in an update."
        );
        assert_eq!(
            row(kind, "{metadata: {name: a}, value: 7}"),
            "a | 7 | false | <unknown> | "
        );
    }

    #[test]
    fn a_system_class_cannot_be_deleted() {
        let class = serde_json::json!({"metadata": {"name": "system-node-critical"}});
        let strategy = &kind("scheduling.k8s.io", "priorityclasses").strategy;
        assert_eq!(strategy.check_delete(&class).unwrap_err().code, 403);
    }
}
