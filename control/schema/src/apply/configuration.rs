//! Applies a configuration: merges it into the live object and updates the owners of its fields.

use serde_json::Value;

use super::conflict::{self, Conflict};
use super::element::is_same;
use super::managed::{self, Operation};
use super::merge::merge;
use super::prune::prune;
use super::set::FieldSet;
use super::versions::{Changes, SamePaths, Scheme, Versions};
use super::walk::{compare, field_set};
use super::{
    Writer, failed, last_applied, managed_fields, record_update, set_managed_fields, unowned,
    validate, visible,
};
use crate::status::ApiError;
use crate::types::TypeRef;

/// Owns what existed before the first apply to an object without managers.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// The manager of `kubectl apply`. It takes over what it has applied on the client's side.
pub(super) const KUBECTL: &str = "kubectl";

/// Merges an applied configuration into the live object (`None` creates it), and returns the new
/// object. 409 with a cause for each field that another manager has set to another value, unless
/// `force` takes them over.
///
/// The result may contain `null` and misses defaults, like a patched object.
pub fn apply(
    type_: TypeRef<'_>,
    live: Option<&Value>,
    applied: &Value,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, ApiError> {
    apply_across(&SamePaths, type_, live, applied, writer, force)
}

/// [`apply`] for a kind whose `versions` may name a field differently.
pub fn apply_across(
    versions: &dyn Versions,
    type_: TypeRef<'_>,
    live: Option<&Value>,
    applied: &Value,
    writer: &Writer<'_>,
    force: bool,
) -> Result<Value, ApiError> {
    if managed_fields(applied).is_some() {
        return Err(ApiError::bad_request("metadata.managedFields must be nil"));
    }
    validate::check(type_, applied)?;

    let scheme = Scheme::new(type_, writer, versions);
    let created = type_.empty();
    let mut base = live.unwrap_or(&created).clone();
    set_managed_fields(&mut base, None);
    let mut entries = managed::decode(live.and_then(managed_fields))
        .map_err(|e| failed("decode managed fields", &e))?;
    // Fields that predate tracking get an owner, so that changing them is a conflict.
    if entries.is_empty() {
        let existing = Writer {
            manager: BEFORE_FIRST_APPLY,
            ..*writer
        };
        let difference = compare(type_, Some(&created), Some(&base));
        let difference =
            difference.map_err(|e| failed("create manager for existing fields", &e))?;
        let changes = Changes::new(scheme.own, visible(difference, writer), &[], writer)?;
        record_update(&mut entries, changes, &existing);
    }

    let own = field_set(type_, applied).map_err(|e| failed("get field set", &e))?;
    let own = own.without_subtrees(&FieldSet::of_paths(writer.resets));
    let mut entry = writer.entry(Operation::Apply, own);
    // Taken out of the list, so that a manager never conflicts with itself.
    let last = entries
        .iter()
        .position(|other| other.identity() == entry.identity())
        .map(|at| entries.remove(at));

    let merged = merge(type_, Some(&base), Some(applied))
        .map_err(|e| failed("merge config", &e))?
        .unwrap_or_default();
    let owners: Vec<_> = entries.iter().chain([&entry]).collect();
    let mut object = match &last {
        Some(last) => prune(scheme, &merged, last, &owners)?.unwrap_or(merged),
        None => merged,
    };

    let difference =
        compare(type_, Some(&base), Some(&object)).map_err(|e| failed("compare objects", &e))?;
    let difference = visible(difference, writer);
    let converted = if difference.is_empty() {
        Vec::new()
    } else {
        scheme.convert_for(&entries, &base, &object)?
    };
    let changes = Changes::new(scheme.own, difference, &converted, writer)?;

    if !force {
        let mut conflicts = conflict::find(&entries, &changes);
        if writer.manager == KUBECTL && !conflicts.is_empty() {
            last_applied::allow(type_, &base, writer, &mut conflicts);
        }
        if !conflicts.is_empty() {
            return Err(Conflict::error(&conflicts));
        }
    }

    for other in &mut entries {
        let change = changes.in_version(other.api_version);
        other.fields = std::mem::take(&mut other.fields)
            .without(&change.changed)
            .without(&change.removed);
    }

    entry.fields = entry.fields.without(unowned());
    // An apply that changes nothing keeps its time, so that it needs no write.
    if is_same(&base, &object) {
        entry.time = last.and_then(|last| last.time);
    }
    entries.push(entry);
    entries.retain(|entry| !entry.fields.is_empty());
    let managers = managed::encode(entries);

    if writer.manager == KUBECTL {
        last_applied::update(&mut object, applied);
    }
    set_managed_fields(&mut object, managers);
    Ok(object)
}
