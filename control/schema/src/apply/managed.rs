//! The entries of `metadata.managedFields`: who owns which fields.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value, json};

use super::set::{FieldSet, FieldsError};
use super::walk::items;
use crate::limits;
use crate::typed::meta_v1::ManagedFieldsEntry;

/// Receives the fields of the oldest updates once there are too many entries.
const ANCIENT: &str = "ancient-changes";

#[derive(Clone, Debug)]
pub(super) struct Entry<'a> {
    pub(super) manager: &'a str,
    pub(super) operation: Operation,
    pub(super) api_version: &'a str,
    pub(super) subresource: &'a str,
    /// RFC 3339 in UTC, without fractions, so that the order of texts is that of times.
    pub(super) time: Option<&'a str>,
    pub(super) fields: FieldSet<'a>,
}

/// How a manager has written. Applies sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Operation {
    /// A server-side apply.
    Apply,
    /// Any other write.
    Update,
}

/// What tells entries apart. Conflicts are reported in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Identity<'a> {
    manager: &'a str,
    operation: Operation,
    /// Empty for an apply, because a manager applies in one API version at a time.
    api_version: &'a str,
    subresource: &'a str,
}

/// Why `managedFields` cannot be read. `at` is the index of the entry.
#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("operation must be `Apply` or `Update`")]
    Operation,
    #[error("apiVersion must not be empty")]
    NoApiVersion,
    #[error("missing fieldsType in managed fields entry {at}")]
    NoFieldsType { at: usize },
    #[error("invalid fieldsType {found:?} in managed fields entry {at}")]
    FieldsType { at: usize, found: String },
    #[error(transparent)]
    Fields(#[from] FieldsError),
}

impl Operation {
    fn named(name: &str) -> Option<Self> {
        [Self::Apply, Self::Update]
            .into_iter()
            .find(|known| known.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

impl<'a> Entry<'a> {
    pub(super) fn identity(&self) -> Identity<'a> {
        Identity {
            manager: self.manager,
            operation: self.operation,
            api_version: match self.operation {
                Operation::Apply => "",
                Operation::Update => self.api_version,
            },
            subresource: self.subresource,
        }
    }

    fn decode(at: usize, entry: ManagedFieldsEntry<'a>) -> Result<Self, DecodeError> {
        let operation = Operation::named(entry.operation()).ok_or(DecodeError::Operation)?;
        if entry.api_version().is_empty() {
            return Err(DecodeError::NoApiVersion);
        }
        match entry.fields_type() {
            "FieldsV1" => {}
            "" => return Err(DecodeError::NoFieldsType { at }),
            other => {
                let found = other.to_owned();
                return Err(DecodeError::FieldsType { at, found });
            }
        }

        let fields = match entry.fields_v1() {
            Value::Null => FieldSet::default(),
            fields => FieldSet::decode(fields)?,
        };
        Ok(Self {
            manager: entry.manager(),
            operation,
            api_version: entry.api_version(),
            subresource: entry.subresource(),
            time: entry.time().filter(|time| !time.is_empty()),
            fields,
        })
    }

    fn encode(&self) -> Value {
        let mut entry = Map::new();
        let mut add = |name: &str, value: Value| entry.insert(name.to_owned(), value);
        if !self.manager.is_empty() {
            add("manager", self.manager.into());
        }
        add("operation", self.operation.name().into());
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
pub(super) fn decode(list: Option<&Value>) -> Result<Vec<Entry<'_>>, DecodeError> {
    let decoded = items(list)
        .iter()
        .enumerate()
        .map(|(at, entry)| Entry::decode(at, ManagedFieldsEntry::of(entry)));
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
        .sort_unstable_by_key(|e| (e.operation, e.time, e.manager, e.api_version, e.subresource));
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
        .filter(|entry| entry.operation == Operation::Update)
        .count()
        .saturating_sub(limits::UPDATE_MANAGERS_MAX);
    if surplus == 0 {
        return;
    }

    // An existing joined entry sorts first, so that it takes in the others.
    entries.sort_unstable_by_key(|e| {
        (
            e.operation == Operation::Apply,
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
            Some((first, joining)) if surplus > 0 && next.operation == Operation::Update => {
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
