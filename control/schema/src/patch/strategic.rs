//! Strategic merge patch: a merge patch that merges lists by key, plus directives.
//!
//! Follows `strategicpatch.StrategicMergeMapPatch` in Kubernetes' apimachinery, for which kubectl
//! computes its patches. The directives are `$patch: replace|delete` in an object or list item,
//! `$retainKeys`, `$setElementOrder/<list>` and `$deleteFromPrimitiveList/<list>`. Merge keys come
//! from the schema table. Unknown fields merge as in RFC 7386, and the caller prunes them.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use super::does_not_apply;
use super::list::{self, Identity, Positions};
use crate::Gvk;
use crate::limits;
use crate::status::ApiError;
use crate::structural::errors::go_value;
use crate::table::{Element, Field, Message, Shape, Strategy, Table};

pub(super) const PATCH: &str = "$patch";
pub(super) const RETAIN_KEYS: &str = "$retainKeys";
pub(super) const SET_ELEMENT_ORDER: &str = "$setElementOrder/";
pub(super) const DELETE_FROM_PRIMITIVE_LIST: &str = "$deleteFromPrimitiveList/";

type Object = Map<String, Value>;
/// Schema of an object, if known.
type Schema = Option<&'static Message>;

/// The value of `$patch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Directive {
    Delete,
    Replace,
    /// Upstream knows it, but does not implement it.
    Merge,
    Unknown,
}

impl Directive {
    /// The directive of an object or a list item, if it has one.
    pub(super) fn of(object: &Value) -> Option<Self> {
        object.get(PATCH).map(Self::read)
    }

    fn read(directive: &Value) -> Self {
        match directive.as_str() {
            Some("delete") => Self::Delete,
            Some("replace") => Self::Replace,
            Some("merge") => Self::Merge,
            _ => Self::Unknown,
        }
    }
}

pub(super) fn apply(doc: Value, patch: &Value, gvk: &Gvk) -> Result<Value, ApiError> {
    let Some(schema) = Table::get().kind(gvk) else {
        return Err(ApiError::unsupported_media_type(
            "the body of the request was in an unknown format - accepted media types include: \
             application/json-patch+json, application/merge-patch+json",
        ));
    };
    let (Value::Object(doc), Value::Object(patch)) = (doc, patch) else {
        return Err(ApiError::bad_request(
            "a strategic merge patch must be a JSON object",
        ));
    };
    merge_object(doc, patch.clone(), Some(schema)).map(Value::Object)
}

fn merge_object(
    mut original: Object,
    mut patch: Object,
    schema: Schema,
) -> Result<Object, ApiError> {
    if let Some(directive) = patch.shift_remove(PATCH) {
        return match Directive::read(&directive) {
            Directive::Replace => Ok(without_directives(patch)),
            Directive::Delete => Ok(Object::new()),
            Directive::Merge | Directive::Unknown => {
                patch.insert(PATCH.to_owned(), directive);
                Err(unknown_directive(&Value::Object(patch)))
            }
        };
    }

    if let Some(kept) = patch.shift_remove(RETAIN_KEYS) {
        retain_keys(&mut original, &patch, &kept)?;
    }
    merge_ordered_lists(&mut original, &mut patch, schema)?;

    // Removed in one pass, because each single removal would shift the later fields.
    let mut removed = HashSet::new();
    for (key, change) in patch {
        if let Some(name) = key.strip_prefix(DELETE_FROM_PRIMITIVE_LIST) {
            delete_from_primitive_list(&mut original, name, &change)?;
        } else if change.is_null() {
            removed.insert(key);
        } else if let Some(key) = merge_field(&mut original, key, change, schema)? {
            removed.insert(key);
        }
    }
    if !removed.is_empty() {
        original.retain(|key, _| !removed.contains(key));
    }
    Ok(original)
}

/// Merges a field. Returns its name if it must be removed.
fn merge_field(
    original: &mut Object,
    key: String,
    change: Value,
    schema: Schema,
) -> Result<Option<String>, ApiError> {
    let field = schema.and_then(|message| message.field(&key));
    let strategy = field.map(|field| field.patch.strategy).unwrap_or_default();
    let merged = match (original.get_mut(&key).map(Value::take), change) {
        (Some(Value::Object(old)), Value::Object(change)) if strategy != Strategy::Replace => {
            Value::Object(merge_object(old, change, field.and_then(message_of))?)
        }
        (Some(Value::Array(old)), Value::Array(change)) => {
            Value::Array(merge_list(old, change, field)?)
        }
        // `$patch: delete` of a missing field.
        (None, change) => match cleaned(change) {
            Some(value) => value,
            None => return Ok(None),
        },
        (Some(_), change) => cleaned(change).unwrap_or(Value::Null),
    };

    if merged.is_null() {
        return Ok(Some(key));
    }
    original.insert(key, merged);
    Ok(None)
}

/// Schema of an object field, or of a list field's items.
pub(super) fn message_of(field: &Field) -> Schema {
    match (field.shape, field.element) {
        (Shape::One | Shape::List, Element::Message(id)) => Some(Table::get().message(id)),
        _ => None,
    }
}

fn merge_list(
    old: Vec<Value>,
    change: Vec<Value>,
    field: Option<&Field>,
) -> Result<Vec<Value>, ApiError> {
    let strategy = field.map(|field| field.patch.strategy).unwrap_or_default();
    match strategy {
        Strategy::Default | Strategy::Replace => {
            Ok(change.into_iter().filter_map(cleaned).collect())
        }
        Strategy::MergeSet => {
            let merged = list::union(&old, &change);
            Ok(list::ordered(merged, &change, &old, Identity::Value))
        }
        Strategy::MergeBy(key) => {
            let is_replaced = change.iter().any(replaces_list);
            let (items, change) = apply_item_directives(old.clone(), change, key)?;
            if is_replaced {
                return Ok(change.into_iter().filter_map(cleaned).collect());
            }

            let merged = merge_items(items, &change, key, field.and_then(message_of))?;
            Ok(list::ordered(merged, &change, &old, Identity::Field(key)))
        }
    }
}

/// Applies `{"$patch": …}` items. Returns the remaining original items and the patch's plain items.
fn apply_item_directives(
    mut items: Vec<Value>,
    change: Vec<Value>,
    key: &'static str,
) -> Result<(Vec<Value>, Vec<Value>), ApiError> {
    let mut plain = Vec::with_capacity(change.len());
    let mut deleted = HashSet::new();
    for item in change {
        match Directive::of(&item) {
            None => plain.push(item),
            Some(Directive::Delete) => {
                deleted.insert(
                    Identity::Field(key)
                        .id(&item)
                        .ok_or_else(|| no_merge_key(&item, key))?,
                );
            }
            // The caller has seen this directive, and replaces the list.
            Some(Directive::Replace) => {}
            Some(Directive::Merge) => {
                return Err(ApiError::new(
                    500,
                    "",
                    "merging lists cannot yet be specified in the patch",
                ));
            }
            Some(Directive::Unknown) => return Err(unknown_directive(&item)),
        }
    }

    if !deleted.is_empty() {
        items.retain(|old| {
            Identity::Field(key)
                .id(old)
                .is_none_or(|id| !deleted.contains(&id))
        });
    }
    Ok((items, plain))
}

fn merge_items(
    mut items: Vec<Value>,
    change: &[Value],
    key: &'static str,
    schema: Schema,
) -> Result<Vec<Value>, ApiError> {
    let mut positions = Positions::new(&items, Identity::Field(key));
    let mut merges = HashMap::new();
    for item in change {
        let (Some(_), Value::Object(change)) = (item.get(key), item) else {
            return Err(no_merge_key(item, key));
        };

        let position = positions.get(item);
        let repetitions = merges.entry(position.unwrap_or(items.len())).or_insert(0);
        *repetitions += 1;
        if *repetitions > limits::PATCH_REPETITIONS_MAX {
            let max = limits::PATCH_REPETITIONS_MAX;
            return Err(ApiError::bad_request(format!(
                "a patch can have at most {max} list items with the same {key}"
            )));
        }

        match position.map(|at| &mut items[at]) {
            Some(Value::Object(old)) => {
                *old = merge_object(std::mem::take(old), change.clone(), schema)?
            }
            _ => {
                positions.insert(item, items.len());
                items.extend(cleaned(item.clone()));
            }
        }
    }
    Ok(items)
}

/// Applies each `$setElementOrder/<list>` together with the patch of its list, and removes both
/// from the patch.
fn merge_ordered_lists(
    original: &mut Object,
    patch: &mut Object,
    schema: Schema,
) -> Result<(), ApiError> {
    let directives: Vec<String> = patch
        .keys()
        .filter(|key| key.starts_with(SET_ELEMENT_ORDER))
        .cloned()
        .collect();
    if directives.len() > limits::PATCH_ORDERS_MAX {
        let max = limits::PATCH_ORDERS_MAX;
        return Err(ApiError::bad_request(format!(
            "a patch can set the order of at most {max} lists per object"
        )));
    }

    for directive in directives {
        let order = patch.shift_remove(&directive);
        let (Some(Value::Array(order)), Some(name)) =
            (order, directive.strip_prefix(SET_ELEMENT_ORDER))
        else {
            return Err(ApiError::bad_request(
                "invalid patch format of setElementOrder list",
            ));
        };
        let field = schema.and_then(|message| message.field(name));
        let by = match field.map(|field| field.patch.strategy) {
            Some(Strategy::MergeBy(key)) => Identity::Field(key),
            _ => Identity::Value,
        };

        // `null` deletes the list, so its order is irrelevant.
        let change = match patch.get(name) {
            Some(Value::Array(_)) => patch.shift_remove(name),
            Some(_) => continue,
            None => None,
        };
        if let Some(Value::Array(change)) = &change {
            check_order(change, &order, by)?;
        }

        let old = match original.get(name) {
            Some(Value::Array(old)) => Some(old.clone()),
            None | Some(Value::Null) => None,
            Some(_) => return Err(does_not_apply(&format!("{name} is not a list"))),
        };
        let merged = match (&old, change) {
            (None, None) => continue,
            (Some(old), None) => old.clone(),
            (Some(old), Some(Value::Array(change))) => merge_list(old.clone(), change, field)?,
            (_, change) => match change.and_then(cleaned) {
                Some(Value::Array(items)) => items,
                _ => Vec::new(),
            },
        };
        let ordered = list::ordered(merged, &order, &old.unwrap_or_default(), by);
        original.insert(name.to_owned(), Value::Array(ordered));
    }
    Ok(())
}

/// Items of a patched list must follow its `$setElementOrder`.
fn check_order(change: &[Value], order: &[Value], by: Identity) -> Result<(), ApiError> {
    let mut positions = order.iter().map(|place| by.id(place));
    for item in change.iter().filter(|item| Directive::of(item).is_none()) {
        let id = by.id(item);
        if id.is_none() || !positions.any(|place| place == id) {
            return Err(ApiError::bad_request(
                "invalid patch format of setElementOrder list: the order in patch list doesn't match it",
            ));
        }
    }
    Ok(())
}

fn retain_keys(original: &mut Object, patch: &Object, kept: &Value) -> Result<(), ApiError> {
    let malformed = || ApiError::bad_request("invalid patch format of retainKeys");
    let kept: HashSet<&str> = kept
        .as_array()
        .ok_or_else(malformed)?
        .iter()
        .filter_map(Value::as_str)
        .collect();

    let is_directive = |key: &str| {
        key.starts_with(SET_ELEMENT_ORDER) || key.starts_with(DELETE_FROM_PRIMITIVE_LIST)
    };
    let is_covered = |(key, value): (&String, &Value)| {
        value.is_null() || is_directive(key) || kept.contains(key.as_str())
    };
    if !patch.iter().all(is_covered) {
        return Err(does_not_apply(
            &"patch content doesn't match retainKeys list",
        ));
    }

    original.retain(|key, _| kept.contains(key.as_str()));
    Ok(())
}

fn delete_from_primitive_list(
    original: &mut Object,
    name: &str,
    deleted: &Value,
) -> Result<(), ApiError> {
    let Value::Array(deleted) = deleted else {
        return Err(ApiError::bad_request(
            "invalid patch format of primitive list",
        ));
    };
    if let Some(Value::Array(items)) = original.get_mut(name) {
        let deleted: HashSet<String> = deleted.iter().map(Value::to_string).collect();
        items.retain(|item| !deleted.contains(&item.to_string()));
    }
    Ok(())
}

/// A 500, as for all mistakes in a patch that Kubernetes has not classified.
fn no_merge_key(item: &Value, key: &str) -> ApiError {
    ApiError::new(
        500,
        "",
        format!(
            "map: {} does not contain declared merge key: {key}",
            go_value(item)
        ),
    )
}

fn unknown_directive(map: &Value) -> ApiError {
    ApiError::new(
        500,
        "",
        format!(
            "unknown patch type: {} in map: {}",
            go_value(&map[PATCH]),
            go_value(map)
        ),
    )
}

/// Removes nulls and directives from a patch value that is inserted as it is. `None` if it only
/// deletes.
fn cleaned(value: Value) -> Option<Value> {
    match value {
        Value::Null => None,
        _ if Directive::of(&value) == Some(Directive::Delete) => None,
        Value::Object(map) => Some(Value::Object(without_directives(map))),
        Value::Array(items) => Some(Value::Array(
            items
                .into_iter()
                .filter(|item| !replaces_list(item))
                .filter_map(cleaned)
                .collect(),
        )),
        scalar => Some(scalar),
    }
}

fn replaces_list(item: &Value) -> bool {
    Directive::of(item) == Some(Directive::Replace)
}

fn without_directives(map: Object) -> Object {
    let is_directive = |key: &str| {
        key == PATCH
            || key == RETAIN_KEYS
            || key.starts_with(SET_ELEMENT_ORDER)
            || key.starts_with(DELETE_FROM_PRIMITIVE_LIST)
    };
    map.into_iter()
        .filter(|(key, _)| !is_directive(key))
        .filter_map(|(key, v)| Some((key, cleaned(v)?)))
        .collect()
}
