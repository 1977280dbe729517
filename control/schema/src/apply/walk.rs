//! Walks over objects by their types: which fields an object has, and how two objects differ.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::element::{Element, is_same};
use super::set::FieldSet;
use crate::json::member;
use crate::types::{Shape, TypeRef};

/// A list item that has no identity. The text is that of Kubernetes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: element {index}: {reason}")]
pub(super) struct NoIdentity {
    /// The path of the list, from where the walk began.
    path: String,
    index: usize,
    reason: String,
}

impl NoIdentity {
    pub(super) fn within(mut self, parent: &Element<'_>) -> Self {
        self.path.insert_str(0, &parent.to_string());
        self
    }
}

/// How one object differs from an older one. No field is in two of the sets.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Comparison<'a> {
    pub(super) removed: FieldSet<'a>,
    pub(super) modified: FieldSet<'a>,
    pub(super) added: FieldSet<'a>,
}

impl Comparison<'_> {
    pub(super) fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.modified.is_empty() && self.added.is_empty()
    }
}

/// Differences below one field.
#[derive(Default)]
struct Children<'a> {
    removed: Vec<(Element<'a>, FieldSet<'a>)>,
    modified: Vec<(Element<'a>, FieldSet<'a>)>,
    added: Vec<(Element<'a>, FieldSet<'a>)>,
}

impl<'a> Children<'a> {
    fn push(&mut self, element: Element<'a>, difference: Comparison<'a>) {
        let Comparison {
            removed,
            modified,
            added,
        } = difference;
        for (children, set) in [
            (&mut self.removed, removed),
            (&mut self.modified, modified),
            (&mut self.added, added),
        ] {
            if !set.is_empty() {
                children.push((element.clone(), set));
            }
        }
    }

    fn finish(self) -> Comparison<'a> {
        Comparison {
            removed: FieldSet::from_children(self.removed),
            modified: FieldSet::from_children(self.modified),
            added: FieldSet::from_children(self.added),
        }
    }
}

/// Compares two values of a type. `None` is an absent value. Fails for a list item that has no
/// identity.
pub(super) fn compare<'a>(
    type_: TypeRef<'a>,
    old: Option<&'a Value>,
    new: Option<&'a Value>,
) -> Result<Comparison<'a>, NoIdentity> {
    let shape = type_.shape();
    let (mut difference, is_leaf) = match shape {
        Shape::Scalar(_) | Shape::Atomic(_) => (Comparison::default(), true),
        Shape::Struct | Shape::Map(_) | Shape::Untyped => {
            let a = fields(old);
            let b = fields(new);
            let is_replaced = [old, new]
                .into_iter()
                .flatten()
                .any(|value| !value.is_object() && !value.is_null());
            (
                compare_fields(type_, a, b)?,
                is_replaced || (a.is_none() && b.is_none()),
            )
        }
        Shape::Set(_) | Shape::ListMap { .. } => {
            let a = items(old);
            let b = items(new);
            (compare_items(shape, a, b)?, a.is_empty() && b.is_empty())
        }
    };

    match (old, new) {
        (None, _) => difference.added.is_member = true,
        (_, None) => difference.removed.is_member = true,
        (Some(old), Some(new)) => difference.modified.is_member = is_leaf && !is_same(old, new),
    }
    Ok(difference)
}

pub(super) fn fields(value: Option<&Value>) -> Option<&Map<String, Value>> {
    value
        .and_then(Value::as_object)
        .filter(|fields| !fields.is_empty())
}

pub(super) fn items(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn compare_fields<'a>(
    type_: TypeRef<'a>,
    old: Option<&'a Map<String, Value>>,
    new: Option<&'a Map<String, Value>>,
) -> Result<Comparison<'a>, NoIdentity> {
    let mut children = Children::default();
    let mut compare_field = |name: &'a String, old, new| {
        let difference = compare(field_type(type_, name).0, old, new)
            .map_err(|error| error.within(&Element::Field(name.into())))?;
        if !difference.is_empty() {
            children.push(Element::Field(name.into()), difference);
        }
        Ok::<(), NoIdentity>(())
    };

    for (name, value) in old.into_iter().flatten() {
        let other = new.and_then(|new| member(new, name));
        if !other.is_some_and(|other| is_same(value, other)) {
            compare_field(name, Some(value), other)?;
        }
    }
    for (name, value) in new.into_iter().flatten() {
        if old.is_none_or(|old| member(old, name).is_none()) {
            compare_field(name, None, Some(value))?;
        }
    }
    Ok(children.finish())
}

/// The type of a field, and whether the type of the object declares it.
pub(super) fn field_type<'a>(type_: TypeRef<'a>, name: &str) -> (TypeRef<'a>, bool) {
    match type_.field(name) {
        Some(field) => (field, true),
        None => (type_.other_fields().unwrap_or(TypeRef::Untyped), false),
    }
}

fn compare_items<'a>(
    shape: Shape<'a>,
    old: &'a [Value],
    new: &'a [Value],
) -> Result<Comparison<'a>, NoIdentity> {
    if old.len() == new.len() && old.iter().zip(new).all(|(old, new)| is_same(old, new)) {
        return Ok(Comparison::default());
    }

    let mut pairs: BTreeMap<Element<'a>, [Vec<&'a Value>; 2]> = BTreeMap::new();
    for (side, list) in [old, new].into_iter().enumerate() {
        for (at, item) in list.iter().enumerate() {
            pairs.entry(identity(shape, at, item)?).or_default()[side].push(item);
        }
    }

    let item_type = item_type(shape);
    let mut children = Children::default();
    for (element, [old, new]) in pairs {
        let compare_one = |old: Option<&&'a Value>, new: Option<&&'a Value>| {
            compare(item_type, old.copied(), new.copied()).map_err(|error| error.within(&element))
        };
        let difference = match (old.as_slice(), new.as_slice()) {
            ([] | [_], [] | [_]) => compare_one(old.first(), new.first())?,
            // Several items with one identity are owned together, without their fields.
            ([_, _, ..], [_, _, ..]) => {
                let is_equal = old.len() == new.len()
                    && old.iter().zip(&new).all(|(old, new)| is_same(old, new));
                let modified = FieldSet::default().with_member(!is_equal);
                Comparison {
                    modified,
                    ..Comparison::default()
                }
            }
            ([_, _, ..], _) => {
                let mut difference = new
                    .first()
                    .map(|_| compare_one(None, new.first()))
                    .transpose()?
                    .unwrap_or_default();
                difference.removed.is_member = true;
                difference
            }
            (_, [_, _, ..]) => {
                let mut difference = old
                    .first()
                    .map(|_| compare_one(old.first(), None))
                    .transpose()?
                    .unwrap_or_default();
                difference.added.is_member = true;
                difference
            }
        };
        children.push(element, difference);
    }
    Ok(children.finish())
}

/// The type of a list's items.
pub(super) fn item_type(shape: Shape<'_>) -> TypeRef<'_> {
    match shape {
        Shape::Set(item) | Shape::ListMap { item, .. } => item,
        _ => TypeRef::Untyped,
    }
}

/// What identifies a list's item: its value in a set, the values of its keys otherwise.
pub(super) fn identity<'a>(
    shape: Shape<'a>,
    at: usize,
    item: &'a Value,
) -> Result<Element<'a>, NoIdentity> {
    let refused = |reason: String| NoIdentity {
        path: String::new(),
        index: at,
        reason,
    };
    let Shape::ListMap {
        keys,
        item: item_type,
    } = shape
    else {
        return match item {
            Value::Object(_) => Err(refused(
                "associative list without keys has an element that's a map type".into(),
            )),
            Value::Array(_) => Err(refused(
                "not supported: associative list with lists as elements".into(),
            )),
            Value::Null => Err(refused(
                "associative list without keys has an element that's an explicit null".into(),
            )),
            scalar => Ok(Element::Value(Cow::Borrowed(scalar))),
        };
    };

    let item = match item {
        Value::Object(item) => item,
        Value::Null => {
            return Err(refused(
                "associative list with keys may not have a null element".into(),
            ));
        }
        _ => {
            return Err(refused(
                "associative list with keys may not have non-map elements".into(),
            ));
        }
    };

    // An omitted key has its default, so a port without `protocol` is the same item as with `TCP`.
    let value = |key: &'a str| {
        let value = item
            .get(key)
            .map(Cow::Borrowed)
            .or_else(|| item_type.field(key)?.default())?;
        Some((Cow::Borrowed(key), value))
    };
    let found: Vec<_> = keys.iter().filter_map(|key| value(key)).collect();
    if found.is_empty() && !keys.is_empty() {
        let keys = keys
            .iter()
            .map(|key| format!("{key:?}"))
            .collect::<Vec<_>>()
            .join(" ");
        let why = format!(
            "associative list with keys has an element that omits all key fields [{keys}] \
             (and doesn't have default values for any key fields)"
        );
        return Err(refused(why));
    }
    Ok(Element::key(found))
}

/// All fields of a valid object that can have owners: its leaves, list items and map entries.
pub(super) fn field_set<'a>(
    type_: TypeRef<'a>,
    value: &'a Value,
) -> Result<FieldSet<'a>, NoIdentity> {
    let shape = type_.shape();
    match (shape, value) {
        (Shape::Struct | Shape::Map(_) | Shape::Untyped, Value::Object(fields)) => {
            let mut children = Vec::with_capacity(fields.len());
            for (name, value) in fields {
                let (type_, is_declared) = field_type(type_, name);
                let mut set = field_set(type_, value)?;
                let is_empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
                // A declared field is owned through its leaves. An empty one has none, so it is a
                // member itself.
                set.is_member |= is_empty || !is_declared;
                children.push((Element::Field(name.into()), set));
            }
            Ok(FieldSet::from_children(children))
        }
        (Shape::Set(_) | Shape::ListMap { .. }, Value::Array(items)) => {
            let mut sets: BTreeMap<Element<'a>, FieldSet<'a>> = BTreeMap::new();
            for (at, item) in items.iter().enumerate() {
                let element = identity(shape, at, item)?;
                // Several items with one identity are owned together, without their fields.
                let set = if sets.contains_key(&element) {
                    FieldSet::member()
                } else {
                    field_set(item_type(shape), item)?.with_member(true)
                };
                sets.insert(element, set);
            }
            Ok(FieldSet::from_children(sets.into_iter().collect()))
        }
        (Shape::Scalar(_) | Shape::Atomic(_), _) => Ok(FieldSet::member()),
        (Shape::Untyped, value) if !value.is_null() => Ok(FieldSet::member()),
        _ => Ok(FieldSet::default()),
    }
}

/// Adds declared fields of which the set has a subfield, but not the field itself.
pub(super) fn with_parents<'a>(set: FieldSet<'a>, type_: TypeRef<'_>) -> FieldSet<'a> {
    let shape = type_.shape();
    set.map_children(|element, child| {
        let (type_, is_declared) = match element {
            Element::Field(name) => field_type(type_, name),
            Element::Key(_) => (item_type(shape), false),
            _ => (TypeRef::Untyped, false),
        };
        let is_member = child.is_member || (is_declared && child.has_children());
        with_parents(child, type_).with_member(is_member)
    })
}

/// Adapts a set that was written when a field still had separate owners for its parts, which is
/// atomic now.
pub(super) fn reconciled<'a>(set: FieldSet<'a>, type_: TypeRef<'_>) -> FieldSet<'a> {
    match type_.shape() {
        Shape::Atomic(_) if set.has_children() => FieldSet::member(),
        Shape::Struct | Shape::Map(_) => set.map_children(|element, child| match element {
            Element::Field(name) => reconciled(child, field_type(type_, name).0),
            _ => child,
        }),
        Shape::ListMap { item, .. } => set.map_children(|_, child| reconciled(child, item)),
        Shape::Scalar(_) | Shape::Atomic(_) | Shape::Set(_) | Shape::Untyped => set,
    }
}
