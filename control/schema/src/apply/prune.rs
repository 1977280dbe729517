//! Removes what a manager applied last time, but not this time, and what nobody else owns.
//!
//! All fields that the manager applied are removed first. Then the fields that have an owner are put
//! back, in the API version of each owner. The fields that are still missing then go.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::Value;

use super::managed::Entry;
use super::merge::remove;
use super::set::FieldSet;
use super::versions::{Scheme, Version};
use super::walk::{field_set, with_parents};
use super::{failed, unowned};
use crate::status::ApiError;
use crate::types::TypeRef;

/// The fields of the managers that use one API version.
struct Owned<'a> {
    type_: TypeRef<'a>,
    sets: Vec<FieldSet<'a>>,
}

/// Returns the pruned object, or `None` if nothing has to go. `last` is the manager's previous entry,
/// and `owners` include its new entry.
pub(super) fn prune<'a>(
    scheme: Scheme<'a>,
    merged: &Value,
    last: &Entry<'a>,
    owners: &[&Entry<'a>],
) -> Result<Option<Value>, ApiError> {
    let Version { name, type_ } = scheme.version_of(last);
    let applied = with_parents(last.fields.clone(), type_);
    let whole = in_version(scheme, merged, name)?;
    let all = fields(type_, &whole)?;

    let mut by_version = owned_by_version(scheme, owners);
    let mut owned = by_version.remove(name).map_or_else(Vec::new, |it| it.sets);
    if !by_version.is_empty() {
        // A conversion needs the object's type and name.
        owned.push(unowned().clone());
    }
    let without_applied = remove(type_, &whole, &applied);
    let mut pruned = put_back(type_, &whole, all.clone(), &without_applied, owned)?;

    // Items that nobody owns stay unless this manager applied them.
    let mut gone = all.without(&fields(type_, &pruned)?).intersection(&applied);
    for (other_name, other) in by_version {
        if gone.is_empty() {
            break;
        }

        let other_whole = in_version(scheme, merged, other_name)?;
        let other_pruned = scheme.versions.convert(&pruned, other_name)?;
        let other_all = fields(other.type_, &other_whole)?;
        let restored = put_back(
            other.type_,
            &other_whole,
            other_all,
            &other_pruned,
            other.sets,
        )?;
        pruned = scheme.versions.convert(&restored, name)?;
        gone = gone.without(&fields(type_, &pruned)?);
    }
    if gone.is_empty() {
        return Ok(None);
    }

    let object = remove(type_, &whole, &gone);
    if name == scheme.own.name {
        return Ok(Some(object));
    }
    scheme.versions.convert(&object, scheme.own.name).map(Some)
}

/// Groups the owners' fields by the version in which they are compared.
fn owned_by_version<'a>(scheme: Scheme<'a>, owners: &[&Entry<'a>]) -> BTreeMap<&'a str, Owned<'a>> {
    let mut by_version = BTreeMap::new();
    for owner in owners {
        let Version { name, type_ } = scheme.version_of(owner);
        let owned = by_version.entry(name).or_insert(Owned {
            type_,
            sets: Vec::new(),
        });
        owned.sets.push(owner.fields.clone());
    }
    by_version
}

/// Of `whole`, whose fields are `all`, keeps what `pruned` has and what is `owned`.
fn put_back(
    type_: TypeRef<'_>,
    whole: &Value,
    all: FieldSet<'_>,
    pruned: &Value,
    owned: Vec<FieldSet<'_>>,
) -> Result<Value, ApiError> {
    let owned = with_parents(FieldSet::union_of(owned), type_);
    let missing = all.without(&fields(type_, pruned)?).without(&owned);
    Ok(remove(type_, whole, &missing))
}

fn fields<'a>(type_: TypeRef<'a>, object: &'a Value) -> Result<FieldSet<'a>, ApiError> {
    let set = field_set(type_, object).map_err(|why| failed("prune fields", &why))?;
    Ok(with_parents(set, type_))
}

/// Converts an object from the writer's version, unless `api_version` is the writer's.
fn in_version<'a>(
    scheme: Scheme<'_>,
    object: &'a Value,
    api_version: &str,
) -> Result<Cow<'a, Value>, ApiError> {
    if api_version == scheme.own.name {
        return Ok(Cow::Borrowed(object));
    }
    scheme.versions.convert(object, api_version).map(Cow::Owned)
}
