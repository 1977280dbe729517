//! The difference between two versions of an object, as two partial objects.
//!
//! A field that is in only one of them was added or removed. Objects are compared field by field,
//! and lists as a whole. Unlike a merge patch, this keeps `null`, and reads in both directions.

use kontiki_rules::annotations::{SCHEDULER_TIMELINE, TIMELINE};
use kontiki_schema::apply::LAST_APPLIED;
use serde_json::{Map, Value};

use crate::secrets;

/// The control plane keeps these up to date, as they do a status.
pub(crate) const DERIVED_ANNOTATIONS: [&str; 4] = [
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    SCHEDULER_TIMELINE,
    TIMELINE,
];

type Fields = Map<String, Value>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Top,
    Metadata,
    Annotations,
    Other,
}

impl Level {
    fn keeps(self, field: &str) -> bool {
        match self {
            Self::Top => field != "status",
            Self::Metadata => !matches!(
                field,
                "resourceVersion" | "managedFields" | "generation" | "uid" | "creationTimestamp"
            ),
            Self::Annotations => !DERIVED_ANNOTATIONS.contains(&field),
            Self::Other => true,
        }
    }

    fn below(self, field: &str) -> Self {
        match (self, field) {
            (Self::Top, "metadata") => Self::Metadata,
            (Self::Metadata, "annotations") => Self::Annotations,
            _ => Self::Other,
        }
    }
}

/// The object without its status and the server's bookkeeping.
pub fn essence(object: &Value) -> Value {
    essence_at(object, Level::Top)
}

fn essence_at(value: &Value, level: Level) -> Value {
    let fields = match value {
        Value::Object(fields) if level != Level::Other => fields,
        _ => return value.clone(),
    };

    let kept = fields
        .iter()
        .filter(|(field, _)| level.keeps(field))
        .filter_map(|(field, value)| {
            let value = essence_at(value, level.below(field));
            let is_emptied = level.below(field) == Level::Annotations
                && value.as_object().is_none_or(Map::is_empty);
            (!is_emptied).then(|| (field.clone(), value))
        });
    kept.collect::<Fields>().into()
}

/// The differing parts of `old` and of `new`. `None` if their [`essence`] is the same.
pub fn between(old: &Value, new: &Value) -> Option<(Value, Value)> {
    between_at(old, new, Level::Top)
}

fn between_at(old: &Value, new: &Value, level: Level) -> Option<(Value, Value)> {
    let none = Fields::new();
    let old = old.as_object().unwrap_or(&none);
    let new = new.as_object().unwrap_or(&none);
    let mut before = Fields::new();
    let mut after = Fields::new();

    let added = new.keys().filter(|field| !old.contains_key(*field));
    for field in old.keys().chain(added).filter(|field| level.keeps(field)) {
        let old = old.get(field);
        let new = new.get(field);
        let below = level.below(field);
        let are_objects = old.is_some_and(Value::is_object) && new.is_some_and(Value::is_object);
        let parts = if are_objects || below == Level::Annotations {
            between_at(
                old.unwrap_or(&Value::Null),
                new.unwrap_or(&Value::Null),
                below,
            )
            .map(|(old, new)| (Some(old), Some(new)))
        } else {
            (old != new).then(|| (old.cloned(), new.cloned()))
        };

        let Some((old, new)) = parts else { continue };
        before.extend(old.map(|old| (field.clone(), old)));
        after.extend(new.map(|new| (field.clone(), new)));
    }

    (!before.is_empty() || !after.is_empty()).then(|| (before.into(), after.into()))
}

/// Whether the object still is as a difference left it.
pub(crate) fn is_in_effect(object: &Value, before: &Value, after: &Value) -> bool {
    let (Some(before), Some(after)) = (before.as_object(), after.as_object()) else {
        return object == after;
    };
    let is_still_removed =
        |field: &String| after.contains_key(field) || object.get(field).is_none();

    before.keys().all(is_still_removed)
        && after.iter().all(|(field, new)| {
            let old = before.get(field).unwrap_or(&Value::Null);
            is_in_effect(&object[field], old, new)
        })
}

/// Takes a difference back. Other fields stay as they are.
pub(crate) fn revert(object: &mut Value, before: &Value, after: &Value) {
    let (Some(before), Some(after)) = (before.as_object(), after.as_object()) else {
        return object.clone_from(before);
    };
    if !object.is_object() {
        *object = Fields::new().into();
    }
    let Some(fields) = object.as_object_mut() else {
        return;
    };

    fields.retain(|field, _| before.contains_key(field) || !after.contains_key(field));
    for (field, old) in before {
        let new = after.get(field).unwrap_or(&Value::Null);
        revert(fields.entry(field).or_insert(Value::Null), old, new);
    }
}

/// Prepares two whole or partial versions for a reader: hides kubectl's copy, and the values of a
/// Secret.
pub fn mask(is_secret: bool, before: &mut Value, after: &mut Value) {
    for object in [&mut *before, &mut *after] {
        if let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") {
            annotations.shift_remove(LAST_APPLIED);
        }
    }

    if is_secret {
        secrets::mask(before, after);
    }

    for parent in ["/metadata/annotations", "/metadata"] {
        let is_empty = |object: &Value| {
            object
                .pointer(parent)
                .and_then(Value::as_object)
                .is_none_or(Map::is_empty)
        };
        if is_empty(before) && is_empty(after) {
            remove(before, parent);
            remove(after, parent);
        }
    }
}

/// Removes the field at a JSON pointer without escapes.
pub(crate) fn remove(object: &mut Value, pointer: &str) -> Option<Value> {
    let (parent, field) = pointer.rsplit_once('/')?;
    object
        .pointer_mut(parent)?
        .as_object_mut()?
        .shift_remove(field)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    use super::*;

    #[test]
    fn status_and_bookkeeping_are_no_change() {
        let old = json!({"metadata": {"name": "a", "generation": 1}, "spec": {"status": 1}});
        let annotations = json!({"deployment.kubernetes.io/revision": "2"});
        let new = json!({"metadata": {"name": "a", "annotations": annotations}, "spec": {"status": 1}, "status": 2});
        assert_eq!(between(&old, &new), None);
        assert_eq!(
            essence(&new),
            json!({"metadata": {"name": "a"}, "spec": {"status": 1}})
        );
    }

    #[test]
    fn only_changed_fields_are_kept() {
        let (old, new) = (
            json!({"spec": {"a": 1, "b": [1], "c": null}}),
            json!({"spec": {"a": 1, "b": [2], "d": 0}}),
        );
        let parts = (
            json!({"spec": {"b": [1], "c": null}}),
            json!({"spec": {"b": [2], "d": 0}}),
        );
        assert_eq!(between(&old, &new), Some(parts));
    }

    #[test]
    fn a_masked_secret_shows_only_which_keys_changed() {
        let secret = |data: Value| json!({"metadata": {"annotations": {LAST_APPLIED: data.to_string()}}, "data": data});
        let (mut before, mut after) = (
            secret(json!({"a": "x", "b": "y"})),
            secret(json!({"a": "x", "b": "z"})),
        );
        mask(true, &mut before, &mut after);
        assert_eq!(before, json!({"data": {"a": "(hidden)", "b": "(hidden)"}}));
        assert_eq!(
            after,
            json!({"data": {"a": "(hidden)", "b": "(hidden, changed)"}})
        );
    }

    fn tree() -> impl Strategy<Value = Value> {
        let leaf = prop::sample::select(vec![
            json!(null),
            json!(1),
            json!("a"),
            json!([1]),
            json!({}),
        ]);
        let fields = |inner| {
            prop::collection::btree_map("[abc]", inner, 0..3).prop_map(|fields| json!(fields))
        };
        leaf.prop_recursive(3, 12, 3, fields)
            .prop_map(|spec| json!({"spec": spec}))
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn reverting_a_difference_gives_the_old_object(old in tree(), new in tree()) {
            let mut object = new.clone();
            if let Some((before, after)) = between(&old, &new) {
                revert(&mut object, &before, &after);
            }
            prop_assert_eq!(object, old);
        }
    }
}
