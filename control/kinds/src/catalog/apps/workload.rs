//! What the controllers of this group have in common: a selector and the template of the pods that
//! it selects.

use kontiki_schema::status::FieldError;
use serde_json::Value;

use crate::catalog::core::pod_template;
use crate::catalog::json_fields::integer;
use crate::catalog::label_selector;

/// Validates `spec.selector` and the template, for a `controller` such as `ReplicaSet`. `word` is
/// how the message about empty selectors calls it.
pub(super) fn pods(
    spec: &Value,
    template: &Value,
    controller: &str,
    word: &str,
    errors: &mut Vec<FieldError>,
) {
    let selector = &spec["selector"];
    let malformed = label_selector::errors(selector, "spec.selector");
    let usable = malformed.is_empty();
    errors.extend(malformed);
    if !selector.is_object() {
        if controller != "DaemonSet" {
            errors.push(FieldError::required("spec.selector", ""));
        }
    } else if label_selector::is_empty(selector) {
        let detail = format!("empty selector is invalid for {word}");
        errors.push(FieldError::invalid("spec.selector", selector, &detail));
    }
    if !usable && controller == "ReplicaSet" {
        errors.push(FieldError::invalid(
            "spec.selector",
            selector,
            "invalid label selector",
        ));
        return;
    }
    if !usable && controller == "StatefulSet" {
        let mut error = FieldError::invalid("spec.selector", selector, "");
        error.message.truncate(error.message.len() - ": ".len());
        errors.push(error);
    }
    if usable && !label_selector::matches(selector, &template["metadata"]["labels"]) {
        errors.push(pod_template::not_selected(template));
    }
    pod_template::validate(template, "spec.template", errors);
    pod_template::runs_forever(template, controller, errors);
}

/// An integer cell; 0 if the field is absent.
pub(super) fn count(object: &Value, pointer: &str) -> Value {
    integer(object, pointer).unwrap_or(0).into()
}

/// `1/3`: ready and desired pods.
pub(super) fn ready(object: &Value) -> Value {
    format!(
        "{}/{}",
        count(object, "/status/readyReplicas"),
        count(object, "/spec/replicas")
    )
    .into()
}

/// Validates counters of `status`, and that none of the `parts` exceeds `status.replicas`.
pub(in crate::catalog) fn replica_counts(
    status: &Value,
    counters: &[&str],
    parts: &[&str],
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for field in counters {
        crate::catalog::field_rules::not_negative_at(status, "status", field, &mut errors);
    }
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    for field in parts
        .iter()
        .filter(|field| number(field) > number("replicas"))
    {
        let detail = "cannot be greater than status.replicas";
        errors.push(FieldError::invalid(
            format!("status.{field}"),
            &number(field).into(),
            detail,
        ));
    }
    errors
}

/// There cannot be more available than ready pods. `what` is how the message calls the ready ones.
pub(in crate::catalog) fn available_are_ready(
    status: &Value,
    what: &str,
    errors: &mut Vec<FieldError>,
) {
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    let available = number("availableReplicas");
    if available > number("readyReplicas") {
        let detail = format!("cannot be greater than {what}");
        errors.push(FieldError::invalid(
            "status.availableReplicas",
            &available.into(),
            &detail,
        ));
    }
}

/// Controllers count name collisions to find free names, so the count must never decrease.
pub(super) fn collisions(new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let (new, old) = (
        integer(new, "/status/collisionCount"),
        integer(old, "/status/collisionCount"),
    );
    if new < old {
        errors.push(FieldError::invalid(
            "status.collisionCount",
            &new.unwrap_or(0).into(),
            "cannot be decremented",
        ));
    }
}
