//! Sets of fields, and their encoding in `managedFields[].fieldsV1`.
//!
//! A set is a tree along the object. A field in it says nothing about its subfields: `spec` may be
//! a member without `spec.replicas`, and the other way round.

use std::cmp::Ordering;

use serde_json::{Map, Value};

use super::element::{Element, NotRead};
use crate::limits;
use crate::status::truncated;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldSet<'a> {
    /// The field at this place is a member.
    pub(super) is_member: bool,
    /// Sorted. None is empty.
    children: Vec<(Element<'a>, FieldSet<'a>)>,
}

/// Why `fieldsV1` cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum FieldsError {
    #[error("expected an object of fields")]
    NotAnObject,
    #[error("{0}")]
    Key(String),
}

impl<'a> FieldSet<'a> {
    /// Makes a set with only the field at this place.
    pub(super) fn member() -> Self {
        Self {
            is_member: true,
            children: Vec::new(),
        }
    }

    /// The same subfields, with or without the field at this place.
    #[must_use]
    pub(super) fn with_member(self, is_member: bool) -> Self {
        Self { is_member, ..self }
    }

    /// The fields at these paths of names.
    pub(super) fn of_paths(paths: &[&[&'a str]]) -> Self {
        let mut set = Self::default();
        for path in paths {
            let at = |inner, name: &&'a str| {
                Self::from_children(vec![(Element::Field((*name).into()), inner)])
            };
            set = set.union(path.iter().rev().fold(Self::member(), at));
        }
        set
    }

    /// Drops empty children and sorts. The elements must differ.
    pub(super) fn from_children(mut children: Vec<(Element<'a>, Self)>) -> Self {
        children.retain(|(_, child)| !child.is_empty());
        if !children.is_sorted_by(|a, b| a.0 <= b.0) {
            children.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        }
        Self {
            is_member: false,
            children,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_member && self.children.is_empty()
    }

    pub(super) fn has_children(&self) -> bool {
        !self.children.is_empty()
    }

    pub(super) fn child(&self, element: &Element<'_>) -> Option<&Self> {
        self.children
            .binary_search_by(|(at, _)| at.cmp(element))
            .ok()
            .map(|at| &self.children[at].1)
    }

    /// Replaces each child. An empty one is dropped.
    pub(super) fn map_children(
        mut self,
        mut change: impl FnMut(&Element<'a>, Self) -> Self,
    ) -> Self {
        for (element, child) in &mut self.children {
            *child = change(element, std::mem::take(child));
        }
        self.children.retain(|(_, child)| !child.is_empty());
        self
    }

    #[must_use]
    pub(super) fn union(self, other: Self) -> Self {
        if self.is_empty() {
            return other;
        }

        let mut children = Vec::with_capacity(self.children.len().max(other.children.len()));
        let mut left = self.children.into_iter().peekable();
        let mut right = other.children.into_iter().peekable();
        while let (Some(a), Some(b)) = (left.peek(), right.peek()) {
            match a.0.cmp(&b.0) {
                Ordering::Less => children.extend(left.next()),
                Ordering::Greater => children.extend(right.next()),
                Ordering::Equal => {
                    if let (Some((element, a)), Some((_, b))) = (left.next(), right.next()) {
                        children.push((element, a.union(b)));
                    }
                }
            }
        }

        children.extend(left);
        children.extend(right);
        Self {
            is_member: self.is_member || other.is_member,
            children,
        }
    }

    /// Joins the sets by halves, so that no member is moved once for each of them.
    pub(super) fn union_of(mut sets: Vec<Self>) -> Self {
        if sets.len() <= 1 {
            return sets.pop().unwrap_or_default();
        }
        let second = sets.split_off(sets.len() / 2);
        Self::union_of(sets).union(Self::union_of(second))
    }

    /// Members that `other` does not have.
    #[must_use]
    pub(super) fn without(self, other: &FieldSet<'_>) -> Self {
        let is_member = self.is_member && !other.is_member;
        let rest = self.map_children(|element, child| match other.child(element) {
            Some(other) => child.without(other),
            None => child,
        });
        rest.with_member(is_member)
    }

    /// Removes the members of `other` with all their subfields.
    #[must_use]
    pub(super) fn without_subtrees(self, other: &FieldSet<'_>) -> Self {
        self.map_children(|element, child| match other.child(element) {
            Some(other) if other.is_member => Self::default(),
            Some(other) => child.without_subtrees(other),
            None => child,
        })
    }

    /// Members of both sets.
    pub(super) fn intersection(&self, other: &FieldSet<'_>) -> Self {
        let common = |(element, child): &(Element<'a>, Self)| {
            Some((element.clone(), child.intersection(other.child(element)?)))
        };
        let children = self
            .children
            .iter()
            .filter_map(common)
            .filter(|(_, child)| !child.is_empty())
            .collect();
        Self {
            is_member: self.is_member && other.is_member,
            children,
        }
    }

    /// The members' paths as in error messages: `.spec.replicas`. Of each level, members come
    /// before their subfields.
    pub(super) fn paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        self.add_paths("", &mut paths);
        paths
    }

    fn add_paths(&self, prefix: &str, paths: &mut Vec<String>) {
        // Each member repeats it.
        let prefix = truncated(prefix, limits::FIELD_PATH_SIZE_MAX);
        let members = self.children.iter().filter(|(_, child)| child.is_member);
        paths.extend(members.map(|(element, _)| format!("{prefix}{element}")));
        for (element, child) in self
            .children
            .iter()
            .filter(|(_, child)| child.has_children())
        {
            child.add_paths(&format!("{prefix}{element}"), paths);
        }
    }

    /// Reads `fieldsV1`.
    pub(super) fn decode(fields: &'a Value) -> Result<Self, FieldsError> {
        let mut set = Self::decode_level(fields)?;
        set.is_member = false;
        Ok(set)
    }

    fn decode_level(fields: &'a Value) -> Result<Self, FieldsError> {
        let fields = fields.as_object().ok_or(FieldsError::NotAnObject)?;
        let mut children = Vec::with_capacity(fields.len());
        for (key, inner) in fields.iter().filter(|(key, _)| *key != ".") {
            match Element::parse(key) {
                Ok(element) => children.push((element, Self::decode_level(inner)?)),
                Err(NotRead::Unknown) => {}
                Err(NotRead::Invalid(why)) => return Err(FieldsError::Key(why)),
            }
        }

        let mut set = Self::from_children(children);
        // Different texts may mean the same element.
        set.children.dedup_by(|a, b| a.0 == b.0);
        set.is_member = set.children.is_empty() || fields.keys().any(|key| key == ".");
        Ok(set)
    }

    /// The value of `fieldsV1`.
    pub(super) fn encode(&self) -> Value {
        // Most fields are leaves, and an empty map allocates nothing.
        let has_dot = self.is_member && self.has_children();
        let mut fields = Map::with_capacity(self.children.len() + usize::from(has_dot));
        if has_dot {
            fields.insert(".".to_owned(), Value::Object(Map::new()));
        }
        fields.extend(
            self.children
                .iter()
                .map(|(element, child)| (element.encode(), child.encode())),
        );
        Value::Object(fields)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn value(members: &[&str]) -> Value {
        FieldSet::of_paths(
            &members
                .iter()
                .map(|m| m.split('.').collect::<Vec<_>>())
                .collect::<Vec<_>>()
                .iter()
                .map(Vec::as_slice)
                .collect::<Vec<_>>(),
        )
        .encode()
    }

    fn check(
        operation: impl Fn(FieldSet<'_>, FieldSet<'_>) -> Value,
        a: &[&str],
        b: &[&str],
        expected: &[&str],
    ) {
        let (left, right) = (value(a), value(b));
        let result = operation(
            FieldSet::decode(&left).unwrap(),
            FieldSet::decode(&right).unwrap(),
        );
        assert_eq!(result, value(expected), "{a:?} and {b:?}");
    }

    #[test]
    fn sets_combine_by_member() {
        check(
            |a, b| a.union(b).encode(),
            &["a", "b.c"],
            &["b", "d.e"],
            &["a", "b", "b.c", "d.e"],
        );
        check(
            |a, b| a.without(&b).encode(),
            &["a", "a.b", "c.d"],
            &["a", "c"],
            &["a.b", "c.d"],
        );
        check(
            |a, b| a.without_subtrees(&b).encode(),
            &["a", "a.b", "c.d", "e"],
            &["a", "c.d"],
            &["e"],
        );
        check(
            |a, b| a.intersection(&b).encode(),
            &["a", "a.b", "c.d"],
            &["a.b", "c"],
            &["a.b"],
        );
    }

    #[test]
    fn fields_v1_is_read_and_written() {
        let fields = json!({"f:metadata": {"f:labels": {".": {}, "f:app": {}}},
            "f:spec": {"f:containers": {"k:{\"name\":\"a\"}": {".": {}, "f:image": {}}}}});
        let set = FieldSet::decode(&fields).unwrap();
        assert_eq!(set.encode(), fields);
        assert_eq!(
            set.paths(),
            [
                ".metadata.labels",
                ".metadata.labels.app",
                r#".spec.containers[name="a"]"#,
                r#".spec.containers[name="a"].image"#
            ]
        );
        assert!(FieldSet::decode(&json!({})).unwrap().is_empty());

        let error = FieldSet::decode(&json!({"f:a": {"x": {}}}))
            .unwrap_err()
            .to_string();
        assert!(error.contains("2 characters long"), "{error}");
    }
}
