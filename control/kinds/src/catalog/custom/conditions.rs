//! Conditions of a CustomResourceDefinition.

use serde_json::{Value, json};

use crate::catalog::json_fields::items;

/// Whether a condition has the status `True`.
pub fn is_true(definition: &Value, condition: &str) -> bool {
    find(definition, condition).is_some_and(|found| found["status"] == "True")
}

/// A condition by its type.
pub fn find<'a>(definition: &'a Value, condition: &str) -> Option<&'a Value> {
    items(definition, "/status/conditions")
        .iter()
        .find(|found| found["type"] == condition)
}

/// Sets a condition. The time of the last transition only changes with the status.
pub fn set(
    definition: &mut Value,
    condition: &str,
    status: &str,
    reason: &str,
    message: &str,
    now: &str,
) {
    let found = find(definition, condition);
    let since = found
        .filter(|found| found["status"] == status)
        .map_or(now.into(), |f| f["lastTransitionTime"].clone());
    let new = json!({
        "lastTransitionTime": since, "message": message, "reason": reason, "status": status, "type": condition,
    });

    let conditions = &mut definition["status"]["conditions"];
    if !conditions.is_array() {
        *conditions = json!([]);
    }
    let conditions = conditions.as_array_mut().expect("just made a list");
    match conditions
        .iter_mut()
        .find(|found| found["type"] == condition)
    {
        Some(found) => *found = new,
        None => conditions.push(new),
    }
}
