//! What the controllers of this group have in common: a selector and the template of the pods that
//! it selects.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{apps_v1, core_v1, meta_v1};
use serde_json::Value;

use crate::catalog::core::pod_template;
use crate::catalog::field_rules::{none_negative, not_negative};
use crate::catalog::{label_selector, scale};

/// Upstream's validators of a selector and a template, which report bad selectors differently.
#[derive(Clone, Copy, PartialEq)]
#[allow(clippy::enum_variant_names, reason = "they are the names of kinds")]
pub(super) enum Validator {
    /// Upstream also validates a Deployment as a ReplicaSet, and its messages say so.
    ReplicaSet,
    StatefulSet,
    DaemonSet,
}

/// Validates `spec.selector` and the template.
pub(super) fn pods(
    selector: meta_v1::LabelSelector<'_>,
    template: core_v1::PodTemplateSpec<'_>,
    validator: Validator,
    errors: &mut Vec<FieldError>,
) {
    let (kind, kind_of_empty_selector) = match validator {
        // Upstream's message names the wrong kind.
        Validator::ReplicaSet => ("ReplicaSet", "deployment"),
        Validator::StatefulSet => ("StatefulSet", "statefulset"),
        Validator::DaemonSet => ("DaemonSet", "daemonset"),
    };

    let selector = selector.json();
    let malformed = label_selector::errors(selector, "spec.selector");
    let usable = malformed.is_empty();
    errors.extend(malformed);
    if !selector.is_object() {
        if validator != Validator::DaemonSet {
            errors.push(FieldError::required("spec.selector", ""));
        }
    } else if label_selector::is_empty(selector) {
        let detail = format!("empty selector is invalid for {kind_of_empty_selector}");
        errors.push(FieldError::invalid("spec.selector", selector, &detail));
    }

    if !usable && validator == Validator::ReplicaSet {
        errors.push(FieldError::invalid(
            "spec.selector",
            selector,
            "invalid label selector",
        ));
        return;
    }
    if !usable && validator == Validator::StatefulSet {
        let mut error = FieldError::invalid("spec.selector", selector, "");
        // This error has no detail, so it needs no separator either.
        error.message.truncate(error.message.len() - ": ".len());
        errors.push(error);
    }

    if usable && !label_selector::matches(selector, template.metadata().labels().json()) {
        errors.push(pod_template::not_selected(template));
    }
    pod_template::validate(template, "spec.template", errors);
    pod_template::runs_forever(template, kind, errors);
}

/// The Scale of a workload. All have their selector where a ReplicaSet has it.
pub(super) fn scale(object: &Value) -> Value {
    let selector = apps_v1::ReplicaSet::of(object).spec().selector();
    scale::of(object, &label_selector::syntax(selector.json()))
}

/// `1/3`: ready and desired pods.
pub(super) fn ready(ready: i64, desired: Option<i64>) -> Value {
    format!("{ready}/{}", desired.unwrap_or(0)).into()
}

/// Validates the counters in the status of a ReplicaSet or a StatefulSet. None may be negative, and
/// the `parts` may not exceed `replicas`.
pub(super) fn counters(
    replicas: i64,
    parts: &[(&str, i64)],
    others: &[(&str, Option<i64>)],
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    not_negative(replicas, "status.replicas", &mut errors);
    none_negative(parts.iter().copied(), "status", &mut errors);
    none_negative(others.iter().copied(), "status", &mut errors);
    parts_of(replicas, parts, &mut errors);
    errors
}

/// None of these counters of the status may exceed its `replicas`.
pub(super) fn parts_of(replicas: i64, parts: &[(&str, i64)], errors: &mut Vec<FieldError>) {
    for (field, number) in parts.iter().filter(|(_, number)| *number > replicas) {
        let detail = "cannot be greater than status.replicas";
        errors.push(FieldError::invalid(
            format!("status.{field}"),
            &(*number).into(),
            detail,
        ));
    }
}

/// There cannot be more available than ready pods. `what` is how the message calls the ready ones.
pub(super) fn available_are_ready(
    available: i64,
    ready: i64,
    what: &str,
    errors: &mut Vec<FieldError>,
) {
    if available > ready {
        let detail = format!("cannot be greater than {what}");
        errors.push(FieldError::invalid(
            "status.availableReplicas",
            &available.into(),
            &detail,
        ));
    }
}

/// Controllers count name collisions to find free names, so the count must never decrease.
pub(super) fn collisions(new: Option<i64>, old: Option<i64>, errors: &mut Vec<FieldError>) {
    if new < old {
        errors.push(FieldError::invalid(
            "status.collisionCount",
            &new.unwrap_or(0).into(),
            "cannot be decremented",
        ));
    }
}
