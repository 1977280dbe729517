//! Server-side apply: tracks which manager owns which fields of an object, and merges applied
//! configurations.
//!
//! Pure functions over JSON. They behave as `k8s.io/apimachinery/pkg/util/managedfields`, which
//! `apply/tests` checks with answers recorded from it.

mod configuration;
mod conflict;
mod element;
mod handover;
mod last_applied;
mod managed;
mod merge;
mod prune;
mod set;
mod validate;
mod versions;
mod walk;

use std::sync::LazyLock;

use serde_json::{Map, Value};

use crate::status::ApiError;
use crate::typed;
use crate::types::TypeRef;
pub use configuration::{apply, apply_across};
pub use handover::{inherit_owners, owners, taken_over};
pub use last_applied::{
    ANNOTATION as LAST_APPLIED, encode as encode_last_applied, read as read_last_applied,
};
use managed::{Entry, Operation};
use set::FieldSet;
pub use versions::Versions;
use versions::{Changes, SamePaths, Scheme};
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
    /// The API version of the request, such as `apps/v1`.
    pub api_version: &'a str,
    /// `status`, `scale`; empty for the object itself.
    pub subresource: &'a str,
    /// RFC 3339 in UTC, without fractions of seconds.
    pub now: &'a str,
    /// Fields that this request cannot change, with their subfields. Nobody gets to own them by it.
    pub resets: &'a [&'a [&'a str]],
}

impl<'a> Writer<'a> {
    /// A request to the object itself cannot change its status.
    pub const MAIN_RESETS: &'static [&'static [&'static str]] = &[&["status"]];
    /// The fields that are reset for requests to `status` that cannot change metadata.
    pub const STATUS_RESETS: &'static [&'static [&'static str]] = &[&["metadata"], &["spec"]];

    fn entry(&self, operation: Operation, fields: FieldSet<'a>) -> Entry<'a> {
        Entry {
            manager: if self.manager.is_empty() {
                "unknown"
            } else {
                self.manager
            },
            operation,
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
    let managers = managers_after(&SamePaths, type_, old, new, writer);
    set_managed_fields(new, managers);
}

/// The `managedFields` that [`track_update`] sets, for a kind whose `versions` may name a field
/// differently. They also stay as they were if a conversion fails. `new` is left as it is.
pub fn managers_after(
    versions: &dyn Versions,
    type_: TypeRef<'_>,
    old: Option<&Value>,
    new: &mut Value,
    writer: &Writer<'_>,
) -> Option<Value> {
    // Set aside, so that the comparison does not walk through them.
    let metadata = new.get_mut("metadata")?.as_object_mut()?;
    let given = metadata
        .shift_remove("managedFields")
        .filter(|list| !list.is_null());

    let scheme = Scheme::new(type_, writer, versions);
    let before = old.and_then(managed_fields);
    let managers = tracked(scheme, old, new, given.as_ref(), before, writer);

    set_managed_fields(new, given);
    managers.unwrap_or_else(|_| before.cloned())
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
    let error = managed::decode(managed_fields(object)).err()?;
    set_managed_fields(object, before);
    Some(error.to_string())
}

fn managed_fields(object: &Value) -> Option<&Value> {
    let list = typed::metadata(object).managed_fields();
    list.is_present().then_some(list.json())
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
    scheme: Scheme<'_>,
    old: Option<&Value>,
    new: &Value,
    given: Option<&Value>,
    before: Option<&Value>,
    writer: &Writer<'_>,
) -> Result<Option<Value>, ApiError> {
    // Clients change managers directly only through the object itself.
    let given = if writer.subresource.is_empty() {
        given
    } else {
        None
    };
    if old.is_some() && managed::is_reset(given) {
        return Ok(None);
    }

    let type_ = scheme.own.type_;
    let created;
    let from = match old {
        Some(old) => old,
        None => {
            created = type_.empty();
            &created
        }
    };
    let difference = visible(
        compare(type_, Some(from), Some(new)).map_err(|why| failed("compare objects", &why))?,
        writer,
    );
    if difference.is_empty() && (given.is_none() || given == before) {
        return Ok(before.cloned());
    }

    // A client that drops or garbles the list does not change it.
    let mut entries = managed::decode(given).unwrap_or_default();
    if entries.is_empty() {
        entries = managed::decode(before).unwrap_or_default();
    }
    // An object without managers gets them again only at its next apply.
    if entries.is_empty() && old.is_some() {
        return Ok(None);
    }

    let converted = match old {
        Some(old) => scheme.convert_for(&entries, old, new)?,
        None => Vec::new(),
    };
    let changes = Changes::new(scheme.own, difference, &converted, writer)?;
    record_update(&mut entries, changes, writer);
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
fn record_update<'a>(entries: &mut Vec<Entry<'a>>, changes: Changes<'a>, writer: &Writer<'a>) {
    for entry in &mut *entries {
        let change = changes.in_version(entry.api_version);
        let fields = reconciled(std::mem::take(&mut entry.fields), change.version.type_);
        entry.fields = fields.without(&change.changed).without(&change.removed);
    }

    let changed = changes.own.changed;
    if !changed.is_empty() {
        managed::add_update(entries, writer.entry(Operation::Update, changed));
    }
    entries.retain(|entry| !entry.fields.is_empty());
}

fn failed(what: &str, why: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(500, "", format!("failed to {what}: {why}"))
}
