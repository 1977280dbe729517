//! Updates objects through the main endpoint or a subresource. Patches are applied before.

use std::collections::HashSet;

use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed;
use serde_json::{Value, json};

use super::create::reject_invalid;
use super::{check_type, differ_only_in, drop_absent, prune_applied, ratchet, same};
use crate::catalog::json_fields::{items, meta, set_meta};
use crate::catalog::{Context, Kind, Target, metadata};

/// The write that an update requires.
#[derive(Debug, PartialEq)]
pub enum Update {
    /// No change: the object keeps its `resourceVersion`.
    Unchanged,
    Write(Value),
    /// Delete the object, because its last finalizer was removed. Carries its last state.
    Remove(Value),
}

/// Plans the replacement of `old` by `new`. `old` includes its `resourceVersion`. The edge runs the
/// two halves itself, with admission in between.
///
/// # Errors
/// 400, 409 or 422 for an invalid update.
pub fn update(
    kind: &Kind,
    namespace: Option<&str>,
    old: &Value,
    new: Value,
    target: Target,
    ctx: &Context,
) -> Result<Update, ApiError> {
    finish_update(
        kind,
        old,
        prepare_update(kind, namespace, old, new, target, ctx)?,
        target,
    )
}

/// The first half of an update: restores what it must not change, and sets defaults.
///
/// # Errors
/// 400 for a body that does not fit its path, 409 for a stale one.
pub fn prepare_update(
    kind: &Kind,
    namespace: Option<&str>,
    old: &Value,
    mut new: Value,
    target: Target,
    ctx: &Context,
) -> Result<Value, ApiError> {
    check_type(kind, &mut new)?;
    drop_absent(kind, &mut new);
    metadata::for_update(kind, namespace, &mut new, old)?;
    check_resource_version(kind, old, &new, target)?;

    match target {
        Target::Main => kind.strategy.prepare_for_update(&mut new, old, ctx),
        Target::Status => kind.strategy.prepare_for_status_update(&mut new, old, ctx),
        Target::Approval | Target::EphemeralContainers | Target::Resize => {
            kind.strategy
                .prepare_for_subresource_update(&mut new, old, target.subresource(), ctx);
        }
        Target::Exact => {}
    }
    set_defaults(kind, &mut new, target);
    Ok(new)
}

fn set_defaults(kind: &Kind, new: &mut Value, target: Target) {
    match kind.strategy.custom() {
        Some(custom) => custom.default_update(new, target),
        None => kind.strategy.default(new),
    }
}

/// The second half: defaults for what admission has added, validation, and the generation.
///
/// # Errors
/// 422 for an invalid update.
pub fn finish_update(
    kind: &Kind,
    old: &Value,
    mut new: Value,
    target: Target,
) -> Result<Update, ApiError> {
    set_defaults(kind, &mut new, target);
    kind.strategy.choose_unset(&mut new);
    kind.type_ref().complete(&mut new);

    let mut errors = metadata::validate(kind, &new);
    errors.extend(added_finalizers(&new, old));
    match kind.strategy.custom() {
        _ if target == Target::Exact => {}
        Some(custom)
            if target == Target::Status && differ_only_in(&new, old, &["metadata", "status"]) =>
        {
            errors = custom.validate_status(errors, &new, old);
        }
        Some(custom) => errors = custom.validate_all(errors, &new, Some(old)),
        None => errors.extend(validate_change(kind, &new, old, target)),
    }
    if !errors.is_empty() && !is_release(kind, &new, old) {
        reject_invalid(kind, &new, &errors)?;
    }

    if !matches!(target, Target::Status | Target::Approval)
        && kind.strategy.has_generation()
        && kind.strategy.bumps_generation(&new, old)
    {
        let generation = typed::metadata(old).generation() + 1;
        set_meta(&mut new, "generation", Some(generation.into()));
    }

    prune_applied(kind, &mut new)?;
    // With the stored version, an update that changes nothing compares equal below.
    set_meta(
        &mut new,
        "resourceVersion",
        Some(typed::metadata(old).resource_version().into()),
    );
    metadata::order(&mut new);

    if is_finished(kind, &new) {
        return Ok(Update::Remove(new));
    }
    Ok(if same(&new, old) {
        Update::Unchanged
    } else {
        Update::Write(new)
    })
}

/// A UID in a patch is no precondition, as it is in a replacement, but an attempt to change it.
///
/// # Errors
/// 422 for another UID, unless the resource version is stale too. That conflict is found later, and
/// comes first.
pub fn check_patched_uid(kind: &Kind, new: &Value, old: &Value) -> Result<(), ApiError> {
    let is_kept = |field: &str| ["", meta(old, field)].contains(&meta(new, field));
    if is_kept("uid") || !is_kept("resourceVersion") {
        return Ok(());
    }
    reject_invalid(
        kind,
        old,
        &[FieldError::invalid(
            "metadata.uid",
            &json!(typed::metadata(new).uid()),
            "field is immutable",
        )],
    )
}

/// Whether an update does nothing but remove finalizers or owners. That is always valid: an object
/// that breaks a rule which is newer than itself could otherwise never be deleted.
fn is_release(kind: &Kind, new: &Value, old: &Value) -> bool {
    // Defaults that are newer than the stored object must not count as changes.
    let mut old = old.clone();
    drop_absent(kind, &mut old);
    set_defaults(kind, &mut old, Target::Main);
    kind.strategy.choose_unset(&mut old);
    kind.type_ref().complete(&mut old);

    let lists = ["/metadata/finalizers", "/metadata/ownerReferences"];
    let [finalizers, owners] = lists
        .map(|list| [new, &old].map(|object| HashSet::<&Value>::from_iter(items(object, list))));
    let bookkeeping = [
        "finalizers",
        "ownerReferences",
        "managedFields",
        "resourceVersion",
    ];

    [&finalizers, &owners]
        .iter()
        .all(|[new, old]| new.is_subset(old))
        && [&finalizers, &owners]
            .iter()
            .any(|[new, old]| new.len() < old.len())
        && differ_only_in(new, &old, &["metadata"])
        && differ_only_in(
            typed::metadata(new).json(),
            typed::metadata(&old).json(),
            &bookkeeping,
        )
}

/// The stored object may have empty values, from admission or an older version. Omitting them is no
/// change.
fn validate_change(kind: &Kind, new: &Value, old: &Value, target: Target) -> Vec<FieldError> {
    if kind.strategy.validate_change(new, old, target).is_empty() {
        return Vec::new();
    }
    let mut both = [new.clone(), old.clone()];
    for object in &mut both {
        kind.type_ref().omit_empty(object);
        kind.type_ref().complete(object);
    }
    let [new, old] = &mut both;
    let mut errors = kind.strategy.validate_change(new, old, target);

    set_defaults(kind, old, Target::Main);
    let old_errors = kind.strategy.validate_change(old, old, target);
    ratchet::forgive(&mut errors, &old_errors, new, old);
    errors
}

fn check_resource_version(
    kind: &Kind,
    old: &Value,
    new: &Value,
    target: Target,
) -> Result<(), ApiError> {
    let name = typed::metadata(old).name();
    match typed::metadata(new).resource_version() {
        "" | "0" if kind.strategy.allows_unconditional_update() || target == Target::Exact => {
            Ok(())
        }
        "" | "0" => {
            let error = FieldError::invalid(
                "metadata.resourceVersion",
                &0.into(),
                "must be specified for an update",
            );
            // Upstream names the resource here, not the kind.
            Err(ApiError::invalid(
                &kind.group,
                &kind.resource,
                name,
                &[error],
            ))
        }
        given if given == typed::metadata(old).resource_version() => Ok(()),
        given if given.parse::<u64>().is_err() => {
            let error = FieldError::invalid(
                "metadata.resourceVersion",
                &given.into(),
                "must be an integer",
            );
            Err(ApiError::invalid(&kind.group, &kind.kind, name, &[error]))
        }
        _ => Err(ApiError::stale(&kind.group, &kind.resource, name)),
    }
}

/// No finalizers can be added during deletion.
fn added_finalizers(new: &Value, old: &Value) -> Option<FieldError> {
    typed::metadata(old).deletion_timestamp()?;
    let list = |object: &Value| typed::metadata(object).finalizers().as_slice().to_vec();
    let before: HashSet<Value> = list(old).into_iter().collect();
    let added: Vec<Value> = list(new)
        .into_iter()
        .filter(|f| !before.contains(f))
        .collect();
    (!added.is_empty()).then(|| {
        let names = added.iter().map(Value::to_string).collect::<Vec<_>>().join(", ");
        let why = format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{names}}}"
        );
        FieldError::forbidden("metadata.finalizers", &why)
    })
}

/// Whether the object is marked for deletion and nothing delays it any more.
pub(super) fn is_finished(kind: &Kind, object: &Value) -> bool {
    let metadata = typed::metadata(object);
    metadata.deletion_timestamp().is_some()
        && metadata.finalizers().is_empty()
        && metadata.deletion_grace_period_seconds().unwrap_or(0) == 0
        && !kind.strategy.holds_deletion(object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::testing::{WIDGET, context, widget};
    use super::*;

    fn stored() -> Value {
        let mut object =
            super::super::create(&WIDGET, Some("default"), widget("a"), &context()).unwrap();
        object["spec"] = json!({"size": 1});
        object["status"] = json!({"ready": true});
        object["metadata"]["resourceVersion"] = "7".into();
        object
    }

    fn run(new: Value, target: Target) -> Result<Update, ApiError> {
        update(&WIDGET, Some("default"), &stored(), new, target, &context())
    }

    #[test]
    fn unchanged_objects_are_not_written() {
        assert_eq!(run(stored(), Target::Main).unwrap(), Update::Unchanged);
        let mut without_version = widget("a");
        without_version["spec"] = json!({"size": 1});
        assert_eq!(
            run(without_version, Target::Main).unwrap(),
            Update::Unchanged
        );
    }

    #[test]
    fn spec_changes_increment_the_generation_and_keep_the_status() {
        let mut new = stored();
        new["spec"]["size"] = 2.into();
        new["status"] = json!({"ready": false});
        let Update::Write(written) = run(new, Target::Main).unwrap() else {
            panic!("must write")
        };
        assert_eq!(written["metadata"]["generation"], 2);
        assert_eq!(written["status"], json!({"ready": true}));
    }

    #[test]
    fn the_status_endpoint_only_changes_the_status() {
        let mut new = stored();
        new["spec"]["size"] = 2.into();
        new["status"] = json!({"ready": false});
        let Update::Write(written) = run(new, Target::Status).unwrap() else {
            panic!("must write")
        };
        assert_eq!(written["metadata"]["generation"], 1);
        assert_eq!(written["spec"], json!({"size": 1}));
        assert_eq!(written["status"], json!({"ready": false}));
    }

    #[test]
    fn stale_revisions_and_other_uids_are_conflicts() {
        let mut stale = stored();
        stale["metadata"]["resourceVersion"] = "6".into();
        assert_eq!(run(stale, Target::Main).unwrap_err().reason, "Conflict");

        let mut other = stored();
        other["metadata"]["uid"] = "other".into();
        assert_eq!(
            check_patched_uid(&WIDGET, &other, &stored())
                .unwrap_err()
                .reason,
            "Invalid"
        );
        assert_eq!(
            run(other.clone(), Target::Main).unwrap_err().reason,
            "Conflict"
        );

        other["metadata"]["resourceVersion"] = "6".into();
        assert_eq!(check_patched_uid(&WIDGET, &other, &stored()), Ok(()));
    }

    #[test]
    fn removing_the_last_finalizer_deletes_the_object() {
        let mut old = stored();
        old["metadata"]["deletionTimestamp"] = "2026-01-31T12:00:00Z".into();
        old["metadata"]["deletionGracePeriodSeconds"] = 0.into();
        old["metadata"]["finalizers"] = json!(["test.io/hold"]);
        let mut new = old.clone();
        new["metadata"]["finalizers"] = json!([]);
        let done = update(
            &WIDGET,
            Some("default"),
            &old,
            new,
            Target::Main,
            &context(),
        )
        .unwrap();
        assert!(matches!(done, Update::Remove(_)));

        let mut more = old.clone();
        more["metadata"]["finalizers"] = json!(["test.io/hold", "test.io/more"]);
        let refused = update(
            &WIDGET,
            Some("default"),
            &old,
            more,
            Target::Main,
            &context(),
        )
        .unwrap_err();
        assert_eq!(refused.code, 422);
    }
}
