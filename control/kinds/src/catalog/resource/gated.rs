//! Drops the fields whose feature gates are off by default in Kubernetes.
//!
//! Drivers read their slices back to learn which features a cluster has, so these fields are not
//! kept with a warning like those of pods. An object that has one already may keep it.

use serde_json::Value;

use crate::catalog::json_fields::remove;

// In a path, `*` is every item of a list or a map.
pub(super) const OF_CLAIM_SPEC: &[&str] = &[
    "devices.requests.*.exactly.derivedAttributes",
    "devices.requests.*.firstAvailable.*.derivedAttributes",
];
pub(super) const OF_CLAIM_STATUS: &[&str] =
    &["status.allocation.devices.results.*.skipNodeOperations"];
pub(super) const OF_SLICE: &[&str] = &[
    "spec.partitionTypeAttribute",
    "spec.skipNodeOperations",
    "spec.devices.*.attributes.*.bools",
    "spec.devices.*.attributes.*.ints",
    "spec.devices.*.attributes.*.strings",
    "spec.devices.*.attributes.*.versions",
    "spec.devices.*.consumesCounters.*.compatibilityGroups",
    "spec.devices.*.nodeAllocatableResources",
];

/// `old` is null for a create.
pub(super) fn drop_new(paths: &[&str], new: &mut Value, old: &Value) {
    for path in paths.iter().filter(|path| !has(old, path)) {
        drop_at(new, path);
    }
}

fn has(value: &Value, path: &str) -> bool {
    match (path.split_once('.'), value) {
        (None, _) => !value[path].is_null(),
        (Some(("*", rest)), Value::Array(items)) => items.iter().any(|item| has(item, rest)),
        (Some(("*", rest)), Value::Object(map)) => map.values().any(|item| has(item, rest)),
        (Some((field, rest)), _) => has(&value[field], rest),
    }
}

fn drop_at(value: &mut Value, path: &str) {
    let Some((field, rest)) = path.split_once('.') else {
        remove(value, path);
        return;
    };

    match (field, value) {
        ("*", Value::Array(items)) => items.iter_mut().for_each(|item| drop_at(item, rest)),
        ("*", Value::Object(map)) => map.values_mut().for_each(|item| drop_at(item, rest)),
        (_, value) => {
            if let Some(inner) = value.get_mut(field) {
                drop_at(inner, rest);
            }
        }
    }
}
