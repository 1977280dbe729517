//! Merges an applied configuration into an object, and removes fields from one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::{Map, Value};

use super::element::Element;
use super::set::FieldSet;
use super::walk::{NoIdentity, field_type, fields, identity, item_type, items};
use crate::types::{Shape, TypeRef};

/// `live` with everything that `applied` specifies. `None` if nothing is left. Fails for a list
/// item without identity.
pub(super) fn merge(
    type_: TypeRef<'_>,
    live: Option<&Value>,
    applied: Option<&Value>,
) -> Result<Option<Value>, NoIdentity> {
    let shape = type_.shape();
    let is_leaf = match shape {
        Shape::Scalar(_) | Shape::Atomic(_) => true,
        Shape::Struct | Shape::Map(_) => fields(live).is_none() && fields(applied).is_none(),
        Shape::Untyped => {
            // A `null` merges like an empty object, so it does not remove the fields of other
            // managers.
            let typed_by = applied.filter(|value| !value.is_null()).or(live);
            !typed_by.is_some_and(Value::is_object) || fields(live).or(fields(applied)).is_none()
        }
        Shape::Set(_) | Shape::ListMap { .. } => {
            items(live).is_empty() && items(applied).is_empty()
        }
    };

    match shape {
        _ if is_leaf => Ok(applied.or(live).cloned()),
        Shape::Set(_) | Shape::ListMap { .. } => merge_items(shape, items(live), items(applied)),
        _ => merge_fields(type_, fields(live), fields(applied)),
    }
}

fn merge_fields(
    type_: TypeRef<'_>,
    live: Option<&Map<String, Value>>,
    applied: Option<&Map<String, Value>>,
) -> Result<Option<Value>, NoIdentity> {
    let mut merged = Map::new();
    let mut add = |name: &String, live, applied| {
        let value = merge(field_type(type_, name).0, live, applied)
            .map_err(|error| error.within(&Element::Field(name.into())))?;
        if let Some(value) = value {
            merged.insert(name.clone(), value);
        }
        Ok::<(), NoIdentity>(())
    };

    for (name, value) in live.into_iter().flatten() {
        add(
            name,
            Some(value),
            applied.and_then(|applied| applied.get(name)),
        )?;
    }
    for (name, value) in applied.into_iter().flatten() {
        if live.is_none_or(|live| !live.contains_key(name)) {
            add(name, None, Some(value))?;
        }
    }

    Ok(if merged.is_empty() {
        None
    } else {
        Some(Value::Object(merged))
    })
}

/// Merges two lists by the identity of their items. Items of the applied list keep its order, the
/// others stay about where they are.
fn merge_items(
    shape: Shape<'_>,
    live: &[Value],
    applied: &[Value],
) -> Result<Option<Value>, NoIdentity> {
    let identities = |list| identities(shape, list);
    let live_ids = identities(live)?;
    let applied_ids = identities(applied)?;
    let mut live_items: BTreeMap<&Element<'_>, Option<&Value>> = BTreeMap::new();
    for (id, item) in live_ids.iter().zip(live) {
        // Duplicates do not merge with the applied item; it replaces all of them.
        live_items
            .entry(id)
            .and_modify(|other| *other = None)
            .or_insert(Some(item));
    }
    let in_applied: BTreeSet<&Element<'_>> = applied_ids.iter().collect();
    let mut shared: VecDeque<&Element<'_>> = applied_ids
        .iter()
        .filter(|id| live_items.contains_key(id))
        .collect();

    let mut merged = Vec::with_capacity(live.len().max(applied.len()));
    let mut done: BTreeSet<&Element<'_>> = BTreeSet::new();
    let mut add = |id: &Element<'_>, live, applied| {
        merged.extend(merge(item_type(shape), live, applied).map_err(|error| error.within(id))?);
        Ok::<(), NoIdentity>(())
    };

    let mut l = 0;
    let mut a = 0;
    while l < live.len() || a < applied.len() {
        if let Some(id) = live_ids.get(l) {
            if !in_applied.contains(id) {
                add(id, Some(&live[l]), None)?;
                l += 1;
                continue;
            }
            let is_next = applied_ids.get(a) == Some(id);
            // The applied list has it, but another shared item comes first.
            if !is_next && a < applied.len() && shared.front().is_some_and(|next| *next != id) {
                l += 1;
                continue;
            }
            l += usize::from(is_next || done.contains(id));
        }

        if let Some(id) = applied_ids.get(a) {
            add(id, live_items.get(id).copied().flatten(), Some(&applied[a]))?;
            done.insert(id);
            if shared.front() == Some(&id) {
                shared.pop_front();
            }
            a += 1;
        }
    }
    Ok(if merged.is_empty() {
        None
    } else {
        Some(Value::Array(merged))
    })
}

fn identities<'a>(shape: Shape<'a>, list: &'a [Value]) -> Result<Vec<Element<'a>>, NoIdentity> {
    list.iter()
        .enumerate()
        .map(|(at, item)| identity(shape, at, item))
        .collect()
}

/// `value` without the fields in `set`. What is empty then is `null`.
pub(super) fn remove(type_: TypeRef<'_>, value: &Value, set: &FieldSet<'_>) -> Value {
    let shape = type_.shape();
    match (shape, value) {
        (Shape::Scalar(_), _) => value.clone(),
        (Shape::Struct | Shape::Map(_) | Shape::Untyped, Value::Object(fields)) => {
            let rest = fields.iter().filter_map(|(name, value)| {
                let value = match set.child(&Element::Field(name.into())) {
                    Some(removed) if removed.is_member => return None,
                    Some(removed) => remove(field_type(type_, name).0, value, removed),
                    None => value.clone(),
                };
                Some((name.clone(), value))
            });
            let rest: Map<String, Value> = rest.collect();
            if rest.is_empty() {
                Value::Null
            } else {
                Value::Object(rest)
            }
        }
        (Shape::Set(_) | Shape::ListMap { .. }, Value::Array(items)) => {
            let rest = items.iter().enumerate().filter_map(|(at, item)| {
                match identity(shape, at, item).ok().and_then(|id| set.child(&id)) {
                    Some(removed) if removed.is_member => None,
                    Some(removed) => Some(remove(item_type(shape), item, removed)),
                    None => Some(item.clone()),
                }
            });
            let rest: Vec<Value> = rest.collect();
            if rest.is_empty() {
                Value::Null
            } else {
                Value::Array(rest)
            }
        }
        (Shape::Untyped, Value::Number(_) | Value::String(_) | Value::Bool(_)) => value.clone(),
        _ => Value::Null,
    }
}
