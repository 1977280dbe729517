//! Moves objects from client-side to server-side apply without conflicts, and back.
//!
//! Client-side apply keeps the last configuration in an annotation. What it set there and nobody
//! has changed since may be taken over by server-side apply. `kubectl apply --server-side` keeps
//! the annotation up to date for older clients.

use serde_json::{Map, Value};

use super::conflict::Conflict;
use super::walk::{Comparison, compare, field_set};
use super::{Writer, validate};
use crate::limits;
use crate::typed;
use crate::types::TypeRef;

/// kubectl's copy of the last manifest.
pub const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Removes the conflicts over fields that client-side apply has set.
pub(super) fn allow(
    type_: TypeRef<'_>,
    live: &Value,
    writer: &Writer<'_>,
    conflicts: &mut Vec<Conflict<'_>>,
) {
    let Some(last) = read(live) else {
        return;
    };
    if last.get("apiVersion").and_then(Value::as_str) != Some(writer.api_version)
        || validate::check(type_, &last).is_err()
    {
        return;
    }

    let (Ok(set), Ok(difference)) = (
        field_set(type_, &last),
        compare(type_, Some(&last), Some(live)),
    ) else {
        return;
    };

    let Comparison {
        removed,
        modified,
        added,
    } = difference;
    let unchanged = set.without(&modified).without(&added).without(&removed);
    for conflict in &mut *conflicts {
        conflict.fields = std::mem::take(&mut conflict.fields).without(&unchanged);
    }
    conflicts.retain(|conflict| !conflict.fields.is_empty());
}

/// The manifest in an object's annotation.
pub fn read(object: &Value) -> Option<Value> {
    serde_json::from_str(last_applied(object)?).ok()
}

/// The annotation's value for a manifest.
pub fn encode(applied: &Value) -> String {
    let mut applied = applied.clone();
    if let Some(Value::Object(annotations)) = applied.pointer_mut("/metadata/annotations") {
        annotations.shift_remove(ANNOTATION);
    }
    applied.sort_all_objects();

    let text = crate::json::html_escaped(&applied.to_string());
    format!("{text}\n")
}

fn last_applied(object: &Value) -> Option<&str> {
    let text = typed::metadata(object).annotations().get(ANNOTATION)?;
    (!text.is_empty()).then_some(text)
}

/// Sets the annotation to the applied configuration if the object has one. Drops it if it would be
/// too large.
pub(super) fn update(object: &mut Value, applied: &Value) {
    if last_applied(object).is_none() {
        return;
    }
    let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") else {
        return;
    };
    annotations.insert(ANNOTATION.to_owned(), encode(applied).into());
    if size(annotations) > limits::ANNOTATIONS_SIZE_MAX {
        annotations.shift_remove(ANNOTATION);
    }
}

fn size(annotations: &Map<String, Value>) -> usize {
    annotations
        .iter()
        .map(|(name, value)| name.len() + value.as_str().map_or(0, str::len))
        .sum()
}
