//! The entries of `metadata.managedFields`: who owns which fields.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value, json};

use super::set::FieldSet;
use super::walk::items;
use crate::limits;

/// Receives the fields of the oldest updates once there are too many entries.
const ANCIENT: &str = "ancient-changes";

#[derive(Clone, Debug)]
pub(super) struct Entry<'a> {
    pub(super) manager: &'a str,
    /// Whether the entry comes from a server-side apply. Other writes are updates.
    pub(super) is_apply: bool,
    pub(super) api_version: &'a str,
    pub(super) subresource: &'a str,
    /// RFC 3339 in UTC, without fractions, so that the order of texts is that of times.
    pub(super) time: Option<&'a str>,
    pub(super) fields: FieldSet<'a>,
}

impl<'a> Entry<'a> {
    /// Manager, whether by update, API version and subresource tell entries apart. A manager
    /// applies in one API version at a time.
    pub(super) fn identity(&self) -> (&'a str, bool, &'a str, &'a str) {
        let api_version = if self.is_apply { "" } else { self.api_version };
        (self.manager, !self.is_apply, api_version, self.subresource)
    }

    fn decode(at: usize, entry: &'a Value) -> Result<Self, String> {
        let text = |name: &str| entry.get(name).and_then(Value::as_str).unwrap_or_default();
        let is_apply = match text("operation") {
            "Apply" => true,
            "Update" => false,
            _ => return Err("operation must be `Apply` or `Update`".to_owned()),
        };
        if text("apiVersion").is_empty() {
            return Err("apiVersion must not be empty".to_owned());
        }
        match text("fieldsType") {
            "FieldsV1" => {}
            "" => return Err(format!("missing fieldsType in managed fields entry {at}")),
            other => {
                return Err(format!(
                    "invalid fieldsType {other:?} in managed fields entry {at}"
                ));
            }
        }

        let fields = entry.get("fieldsV1").filter(|fields| !fields.is_null());
        Ok(Self {
            manager: text("manager"),
            is_apply,
            api_version: text("apiVersion"),
            subresource: text("subresource"),
            time: Some(text("time")).filter(|time| !time.is_empty()),
            fields: fields
                .map(FieldSet::decode)
                .transpose()?
                .unwrap_or_default(),
        })
    }

    fn encode(&self) -> Value {
        let mut entry = Map::new();
        let mut add = |name: &str, value: Value| entry.insert(name.to_owned(), value);
        if !self.manager.is_empty() {
            add("manager", self.manager.into());
        }
        add(
            "operation",
            if self.is_apply { "Apply" } else { "Update" }.into(),
        );
        add("apiVersion", self.api_version.into());
        if let Some(time) = self.time {
            add("time", time.into());
        }
        add("fieldsType", "FieldsV1".into());
        add("fieldsV1", self.fields.encode());
        if !self.subresource.is_empty() {
            add("subresource", self.subresource.into());
        }
        Value::Object(entry)
    }
}

/// Reads `metadata.managedFields`. Of several entries with one identity, the last counts.
pub(super) fn decode(list: Option<&Value>) -> Result<Vec<Entry<'_>>, String> {
    let decoded = items(list)
        .iter()
        .enumerate()
        .map(|(at, entry)| Entry::decode(at, entry));
    let mut entries = decoded.collect::<Result<Vec<_>, _>>()?;

    let mut seen = HashSet::new();
    entries.reverse();
    entries.retain(|entry| seen.insert(entry.identity()));
    entries.reverse();
    Ok(entries)
}

/// The value of `metadata.managedFields`; `None` without entries.
pub(super) fn encode(mut entries: Vec<Entry<'_>>) -> Option<Value> {
    entries
        .sort_unstable_by_key(|e| (!e.is_apply, e.time, e.manager, e.api_version, e.subresource));
    if entries.is_empty() {
        None
    } else {
        Some(entries.iter().map(Entry::encode).collect())
    }
}

/// Whether a client asks to forget all managers: `[]` or `[{}]`.
pub(super) fn is_reset(list: Option<&Value>) -> bool {
    list.is_some_and(|list| *list == json!([]) || *list == json!([{}]))
}

/// Adds the fields of an update to the entry of its manager.
pub(super) fn add_update<'a>(entries: &mut Vec<Entry<'a>>, update: Entry<'a>) {
    match entries
        .iter_mut()
        .find(|entry| entry.identity() == update.identity())
    {
        Some(entry) => {
            entry.fields = std::mem::take(&mut entry.fields).union(update.fields);
            entry.time = update.time;
        }
        None => entries.push(update),
    }
}

/// Joins the oldest updates until there are few enough. Updates in different API versions never
/// join.
pub(super) fn join_ancient(entries: &mut Vec<Entry<'_>>) {
    let mut surplus = entries
        .iter()
        .filter(|e| !e.is_apply)
        .count()
        .saturating_sub(limits::UPDATE_MANAGERS_MAX);
    if surplus == 0 {
        return;
    }

    // An existing joined entry sorts first, so that it takes in the others.
    entries.sort_unstable_by_key(|e| {
        (
            e.is_apply,
            e.manager != ANCIENT,
            e.time,
            e.manager,
            e.api_version,
        )
    });

    // Each remaining entry, with the fields that join it.
    let mut kept: Vec<(Entry<'_>, Vec<FieldSet<'_>>)> = Vec::new();
    let mut first_of_version = HashMap::new();
    for next in std::mem::take(entries) {
        let first = *first_of_version
            .entry(next.api_version)
            .or_insert(kept.len());
        match kept.get_mut(first) {
            Some((first, joining)) if surplus > 0 && !next.is_apply => {
                first.manager = ANCIENT;
                first.subresource = "";
                first.time = next.time;
                joining.push(next.fields);
                surplus -= 1;
            }
            _ => kept.push((next, Vec::new())),
        }
    }

    for (mut entry, joining) in kept {
        entry.fields = entry.fields.union(FieldSet::union_of(joining));
        entries.push(entry);
    }
}
