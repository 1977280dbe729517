//! Order of merged lists: patched items follow the patch, others keep their position on the server.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

/// What identifies an item of a list.
#[derive(Clone, Copy, Debug)]
pub(super) enum Identity {
    /// The item's whole value identifies it.
    Value,
    /// This field.
    Field(&'static str),
}

impl Identity {
    /// The identity as text; `None` for an item without the field.
    pub(super) fn id(self, item: &Value) -> Option<String> {
        match self {
            Self::Value => Some(item.to_string()),
            Self::Field(key) => item.get(key).map(Value::to_string),
        }
    }
}

/// Positions of items in a list. A hash map, because lists in a body can be long.
pub(super) struct Positions {
    by: Identity,
    positions: HashMap<String, usize>,
}

impl Positions {
    pub(super) fn new(items: &[Value], by: Identity) -> Self {
        let mut positions = Self {
            by,
            positions: HashMap::with_capacity(items.len()),
        };
        items
            .iter()
            .enumerate()
            .for_each(|(at, item)| positions.insert(item, at));
        positions
    }

    /// The first duplicate wins.
    pub(super) fn insert(&mut self, item: &Value, at: usize) {
        if let Some(id) = self.by.id(item) {
            self.positions.entry(id).or_insert(at);
        }
    }

    pub(super) fn get(&self, item: &Value) -> Option<usize> {
        self.positions.get(&self.by.id(item)?).copied()
    }
}

/// Union of both lists without duplicates, in order of first appearance.
pub(super) fn union(old: &[Value], change: &[Value]) -> Vec<Value> {
    let mut seen = HashSet::with_capacity(old.len() + change.len());
    old.iter()
        .chain(change)
        .filter(|item| seen.insert(item.to_string()))
        .cloned()
        .collect()
}

/// Sorts a merged list. Items in `order` follow it, the others follow `server_order`, and a server
/// item precedes a patched one if it did so on the server.
pub(super) fn ordered(
    merged: Vec<Value>,
    order: &[Value],
    server_order: &[Value],
    by: Identity,
) -> Vec<Value> {
    let order = Positions::new(order, by);
    let server_order = Positions::new(server_order, by);
    let (mut patched, mut server_only): (Vec<Value>, Vec<Value>) = merged
        .into_iter()
        .partition(|item| order.get(item).is_some());
    patched.sort_by_cached_key(|item| order.get(item));
    server_only.sort_by_cached_key(|item| server_order.get(item));

    let mut all = Vec::with_capacity(patched.len() + server_only.len());
    let mut server_only = server_only.into_iter().peekable();
    for item in patched {
        let place = server_order.get(&item);
        while let (Some(place), Some(next)) = (place, server_only.peek()) {
            if server_order.get(next).is_none_or(|at| at >= place) {
                break;
            }
            all.extend(server_only.next());
        }
        all.push(item);
    }
    all.extend(server_only);
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ordered_names(merged: &[&str], order: &[&str], server_order: &[&str]) -> Vec<String> {
        let values = |names: &[&str]| names.iter().map(|name| json!(name)).collect::<Vec<_>>();
        ordered(
            values(merged),
            &values(order),
            &values(server_order),
            Identity::Value,
        )
        .iter()
        .map(|v| v.as_str().unwrap().to_owned())
        .collect()
    }

    #[test]
    fn patched_items_are_reordered_and_others_keep_their_position() {
        assert_eq!(
            ordered_names(&["a", "b"], &["b", "a"], &["a", "b"]),
            ["b", "a"]
        );
        assert_eq!(
            ordered_names(&["a", "s", "b"], &["a", "b"], &["a", "s", "b"]),
            ["a", "s", "b"]
        );
        assert_eq!(
            ordered_names(&["s", "a", "new"], &["a", "new"], &["s", "a"]),
            ["s", "a", "new"]
        );
        assert_eq!(ordered_names(&["s", "new"], &["new"], &["s"]), ["new", "s"]);
    }
}
