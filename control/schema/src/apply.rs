//! Server-side apply: tracks which manager owns which fields of an object, and merges applied
//! configurations.
//!
//! Pure functions over JSON. They behave as `k8s.io/apimachinery/pkg/util/managedfields`, which
//! `apply/tests` checks with answers recorded from it. An entry in another API version is compared
//! by its paths: versions of a kind name most fields alike.

mod configuration;
mod conflict;
mod element;
mod handover;
mod last_applied;
mod managed;
mod merge;
mod set;
mod validate;
mod walk;

use std::sync::LazyLock;

use serde_json::{Map, Value};

use crate::types::TypeRef;
pub use configuration::apply;
pub use handover::{inherit_owners, owners, taken_over};
pub use last_applied::{
    ANNOTATION as LAST_APPLIED, encode as encode_last_applied, read as read_last_applied,
};
use managed::Entry;
use set::FieldSet;
use walk::{Comparison, compare, reconciled};

/// Fields that never have owners.
fn unowned() -> &'static FieldSet<'static> {
    static UNOWNED: LazyLock<FieldSet<'static>> = LazyLock::new(|| {
        FieldSet::of_paths(&[
            &["apiVersion"],
            &["kind"],
            &["metadata"],
            &["metadata", "name"],
            &["metadata", "namespace"],
            &["metadata", "creationTimestamp"],
            &["metadata", "selfLink"],
            &["metadata", "uid"],
            &["metadata", "clusterName"],
            &["metadata", "generation"],
            &["metadata", "managedFields"],
            &["metadata", "resourceVersion"],
        ])
    });
    &UNOWNED
}

/// Who writes, and how.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// The query's `fieldManager`, or the start of the user agent.
    pub manager: &'a str,
    /// Of the request: `apps/v1`.
    pub api_version: &'a str,
    /// `status`, `scale`; empty for the object itself.
    pub subresource: &'a str,
    /// RFC 3339 in UTC, without fractions of seconds.
    pub now: &'a str,
    /// Fields that this request cannot change, with their subfields. Nobody gets to own them by it.
    pub resets: &'a [&'a [&'a str]],
}

impl<'a> Writer<'a> {
    /// For requests to the object itself: they cannot change its status.
    pub const MAIN_RESETS: &'static [&'static [&'static str]] = &[&["status"]];
    /// For requests to `status` that cannot change metadata.
    pub const STATUS_RESETS: &'static [&'static [&'static str]] = &[&["metadata"], &["spec"]];

    fn entry(&self, is_apply: bool, fields: FieldSet<'a>) -> Entry<'a> {
        Entry {
            manager: if self.manager.is_empty() {
                "unknown"
            } else {
                self.manager
            },
            is_apply,
            api_version: self.api_version,
            subresource: self.subresource,
            // Upstream loses the time when it copies an entry from a Scale to its object.
            time: (self.subresource != "scale").then_some(self.now),
            fields,
        }
    }
}

/// Records a create (`old` is `None`), update or patch in `new`'s `metadata.managedFields`. Never
/// fails a write: if `new` does not match its type, the managers stay as they were.
pub fn track_update(type_: TypeRef<'_>, old: Option<&Value>, new: &mut Value, writer: &Writer<'_>) {
    let Some(Value::Object(metadata)) = new.get_mut("metadata") else {
        return;
    };
    let given = metadata
        .shift_remove("managedFields")
        .filter(|list| !list.is_null());

    let before = old.and_then(managed_fields);
    let tracked =
        tracked(type_, old, new, given, before, writer).unwrap_or_else(|_| before.cloned());
    set_managed_fields(new, tracked);
}

/// A copy to edit. [`track_update`] puts `managedFields` back, which are often half of an object.
pub fn without_managed_fields(object: &Value) -> Value {
    let Value::Object(members) = object else {
        return object.clone();
    };
    let copy = |(name, value): (&String, &Value)| match value {
        Value::Object(metadata) if name == "metadata" => {
            let others = metadata.iter().filter(|(name, _)| *name != "managedFields");
            let mut copy = Map::with_capacity(metadata.len());
            copy.extend(others.map(|(name, value)| (name.clone(), value.clone())));
            (name.clone(), Value::Object(copy))
        }
        _ => (name.clone(), value.clone()),
    };
    members.iter().map(copy).collect()
}

/// Puts `before` back if the object's `managedFields` cannot be read, and returns why not.
pub fn restore_invalid_managers(object: &mut Value, before: Option<Value>) -> Option<String> {
    let why = managed::decode(managed_fields(object)).err()?;
    set_managed_fields(object, before);
    Some(why)
}

fn managed_fields(object: &Value) -> Option<&Value> {
    object
        .get("metadata")?
        .get("managedFields")
        .filter(|list| !list.is_null())
}

fn set_managed_fields(object: &mut Value, list: Option<Value>) {
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.shift_remove("managedFields");
        if let Some(list) = list {
            metadata.insert("managedFields".to_owned(), list);
        }
    }
}

fn tracked(
    type_: TypeRef<'_>,
    old: Option<&Value>,
    new: &Value,
    given: Option<Value>,
    before: Option<&Value>,
    writer: &Writer<'_>,
) -> Result<Option<Value>, String> {
    // Clients change managers directly only through the object itself.
    let given = if writer.subresource.is_empty() {
        given
    } else {
        None
    };
    if old.is_some() && managed::is_reset(given.as_ref()) {
        return Ok(None);
    }

    let created;
    let from = match old {
        Some(old) => old,
        None => {
            created = type_.empty();
            &created
        }
    };
    let difference = visible(
        compare(type_, Some(from), Some(new)).map_err(|error| error.to_string())?,
        writer,
    );
    if difference.is_empty() && (given.is_none() || given.as_ref() == before) {
        return Ok(before.cloned());
    }

    // A client that drops or garbles the list does not change it.
    let mut entries = managed::decode(given.as_ref()).unwrap_or_default();
    if entries.is_empty() {
        entries = managed::decode(before).unwrap_or_default();
    }
    // An object without managers gets them again only at its next apply.
    if entries.is_empty() && old.is_some() {
        return Ok(None);
    }

    record_update(type_, &mut entries, difference, writer);
    managed::join_ancient(&mut entries);
    Ok(managed::encode(entries))
}

/// The differences that count for owners.
fn visible<'a>(difference: Comparison<'a>, writer: &Writer<'_>) -> Comparison<'a> {
    let resets = FieldSet::of_paths(writer.resets);
    let visible = |set: FieldSet<'a>| set.without_subtrees(&resets).without(unowned());
    Comparison {
        removed: visible(difference.removed),
        modified: visible(difference.modified),
        added: visible(difference.added),
    }
}

/// Gives changed fields to the writer, and takes them from all others.
fn record_update<'a>(
    type_: TypeRef<'_>,
    entries: &mut Vec<Entry<'a>>,
    difference: Comparison<'a>,
    writer: &Writer<'a>,
) {
    let Comparison {
        removed,
        modified,
        added,
    } = difference;
    let changed = modified.union(added);

    for entry in &mut *entries {
        let fields = reconciled(std::mem::take(&mut entry.fields), type_);
        entry.fields = fields.without(&changed).without(&removed);
    }
    if !changed.is_empty() {
        managed::add_update(entries, writer.entry(false, changed));
    }
    entries.retain(|entry| !entry.fields.is_empty());
}
