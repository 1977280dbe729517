//! Removes what a manager applied last time, but not this time, and what nobody else owns.
//!
//! All that it applied is removed first. Then what has an owner is put back, in the API version of
//! each owner. What is still missing after that goes.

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

/// `last` is the manager's previous entry, and `owners` include its new one. `None` if nothing has
/// to go.
pub(super) fn prune<'a>(
    scheme: Scheme<'a>,
    merged: &Value,
    last: &Entry<'a>,
    owners: &[&Entry<'a>],
) -> Result<Option<Value>, ApiError> {
    let Version { name, type_ } = scheme.version_of(last);
    let applied = with_parents(last.fields.clone(), type_);
    let whole = convert(scheme, merged, scheme.own.name, name)?;
    let all = fields(type_, &whole)?;

    let mut by_version = BTreeMap::new();
    for owner in owners {
        let version = scheme.version_of(owner);
        let (_, sets) = by_version
            .entry(version.name)
            .or_insert((version.type_, Vec::new()));
        sets.push(owner.fields.clone());
    }

    let mut owned = by_version
        .remove(name)
        .map_or_else(Vec::new, |(_, sets)| sets);
    if !by_version.is_empty() {
        // A conversion needs the object's type and name.
        owned.push(unowned().clone());
    }
    let without_applied = remove(type_, &whole, &applied);
    let mut pruned = put_back(type_, &whole, all.clone(), &without_applied, owned)?;

    // Items that nobody owns stay unless this manager applied them.
    let mut gone = all.without(&fields(type_, &pruned)?).intersection(&applied);
    for (other, (other_type, owned)) in by_version {
        if gone.is_empty() {
            break;
        }

        let whole = convert(scheme, merged, scheme.own.name, other)?;
        let rest = scheme.versions.convert(&pruned, other)?;
        let rest = put_back(
            other_type,
            &whole,
            fields(other_type, &whole)?,
            &rest,
            owned,
        )?;
        pruned = scheme.versions.convert(&rest, name)?;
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

fn convert<'a>(
    scheme: Scheme<'_>,
    object: &'a Value,
    from: &str,
    to: &str,
) -> Result<Cow<'a, Value>, ApiError> {
    if from == to {
        return Ok(Cow::Borrowed(object));
    }
    scheme.versions.convert(object, to).map(Cow::Owned)
}
