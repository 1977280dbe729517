//! Deletes objects, with preconditions, grace periods, finalizers and propagation to dependents.

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, meta_v1};
use serde_json::{Value, json};

use super::update::is_finished;
use crate::catalog::json_fields::set_meta;
use crate::catalog::{Context, Kind};

/// `DeleteOptions`, merged from body and query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    pub grace_period_s: Option<i64>,
    pub uid: Option<String>,
    pub resource_version: Option<String>,
    /// `Orphan`, `Background`, `Foreground`.
    pub propagation: Option<String>,
    pub dry_run: bool,
}

/// The write that a deletion requires.
#[derive(Debug, PartialEq)]
pub enum Deletion {
    /// Delete the object. Carries its last state.
    Remove(Value),
    /// Keep the object, marked for deletion, until its finalizers and grace period are done.
    Mark(Value),
    /// The object is already marked for deletion.
    Unchanged,
}

keywords! {
    /// Which stages of a write are only tried.
    pub(crate) enum DryRun {
        All,
    }

    /// What happens to the dependents of a deleted object.
    enum Propagation {
        Foreground,
        Background,
        Orphan,
    }

    /// How the garbage collector learns the propagation. `Background` needs no finalizer.
    enum PolicyFinalizer {
        Foreground = "foregroundDeletion",
        Orphan = "orphan",
    }
}

impl DeleteOptions {
    /// Parses a `DeleteOptions` body, or the options in an Eviction.
    ///
    /// # Errors
    /// 422 for invalid values.
    pub fn from_body(body: &Value) -> Result<Self, ApiError> {
        let body = meta_v1::DeleteOptions::of(body);
        if let Some(other) = body
            .dry_run()
            .iter()
            .find(|stage| DryRun::parse(*stage).is_none())
        {
            return Err(invalid(FieldError::not_supported(
                "dryRun",
                other,
                DryRun::NAMES,
            )));
        }

        let text = |value: Option<&str>| value.filter(|text| !text.is_empty()).map(str::to_owned);
        let mut options = Self {
            grace_period_s: body.grace_period_seconds(),
            // An empty one, as from a script's unset variable, matches no object.
            uid: body.preconditions().uid().map(str::to_owned),
            resource_version: body.preconditions().resource_version().map(str::to_owned),
            propagation: text(body.propagation_policy()),
            dry_run: body.dry_run().contains(DryRun::All.name()),
        };

        if let Some(orphan) = body.orphan_dependents() {
            if options.propagation.is_some() {
                let why = "orphanDependents and deletionPropagation cannot be both set";
                return Err(invalid(FieldError::invalid(
                    "propagationPolicy",
                    &json!(body.propagation_policy()),
                    why,
                )));
            }
            let policy = if orphan {
                Propagation::Orphan
            } else {
                Propagation::Background
            };
            options.propagation = Some(policy.into());
        }
        options.check()?;
        Ok(options)
    }

    /// The options as policies and webhooks see them.
    pub fn given(&self) -> Value {
        let Self {
            grace_period_s,
            uid,
            resource_version,
            propagation,
            dry_run: _,
        } = self;
        let mut given =
            json!({"gracePeriodSeconds": grace_period_s, "propagationPolicy": propagation});
        if uid.is_some() || resource_version.is_some() {
            let preconditions = json!({"uid": uid, "resourceVersion": resource_version});
            meta_v1::DeleteOptions::edit(&mut given)
                .preconditions()
                .set_json(preconditions);
        }
        super::drop_nulls(&mut given);
        given
    }

    /// [`Self::given`], with the grace period that the deletion of a pod starts.
    pub fn given_for(&self, kind: &Kind, old: &Value) -> Value {
        let mut given = self.given();
        if kind.strategy.is_deleted_gracefully()
            && typed::metadata(old).deletion_timestamp().is_none()
        {
            meta_v1::DeleteOptions::edit(&mut given)
                .grace_period_seconds()
                .set(self.effective_grace_s(kind, old));
        }
        given
    }

    fn effective_grace_s(&self, kind: &Kind, old: &Value) -> i64 {
        let requested = self.grace_period_s.map(|s| if s < 0 { 1 } else { s });
        kind.strategy.grace_period_s(old, requested).max(0)
    }

    fn check(&self) -> Result<(), ApiError> {
        match self.propagation.as_deref() {
            Some(other) if Propagation::parse(other).is_none() => {
                let supported = [Propagation::NAMES, &["nil"]].concat();
                Err(invalid(FieldError::not_supported(
                    "propagationPolicy",
                    other,
                    &supported,
                )))
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn invalid(error: FieldError) -> ApiError {
    ApiError::invalid("meta.k8s.io", "DeleteOptions", "", &[error])
}

/// Plans the deletion of `old`, which includes its `resourceVersion`.
///
/// # Errors
/// 409 for a failed precondition, 403 if the kind forbids the deletion.
pub fn delete(
    kind: &Kind,
    old: &Value,
    options: &DeleteOptions,
    ctx: &Context,
) -> Result<Deletion, ApiError> {
    check_preconditions(kind, old, options)?;
    kind.strategy.check_delete(old)?;

    let mut grace_s = options.effective_grace_s(kind, old);
    let mut new = old.clone();
    if kind.strategy.propagates_deletion() {
        apply_propagation(kind, &mut new, options);
    }

    let metadata = typed::metadata(old);
    let marked = metadata.deletion_timestamp().is_some();
    let started = if let Some(deadline) = metadata.deletion_timestamp() {
        // A repeated deletion can only shorten the grace period, which keeps its start.
        let running_s = metadata.deletion_grace_period_seconds().unwrap_or(0);
        grace_s = if options.grace_period_s.is_some() {
            grace_s.min(running_s)
        } else {
            running_s
        };
        crate::time::add_s(deadline, -running_s)
    } else {
        Some(ctx.now.clone())
    };
    let until = started
        .and_then(|t| crate::time::add_s(&t, grace_s))
        .unwrap_or_else(|| ctx.now.clone());
    set_meta(&mut new, "deletionTimestamp", Some(until.into()));
    set_meta(&mut new, "deletionGracePeriodSeconds", Some(grace_s.into()));
    kind.strategy.prepare_for_delete(&mut new, ctx);

    // Upstream marks Namespaces and definitions on paths of their own, with neither a grace period
    // nor a new generation.
    if !marked
        && kind.strategy.has_generation()
        && typed::metadata(&new)
            .deletion_grace_period_seconds()
            .is_some()
    {
        let generation = typed::metadata(old).generation() + 1;
        set_meta(&mut new, "generation", Some(generation.into()));
    }

    if is_finished(kind, &new) {
        return Ok(Deletion::Remove(if kind.strategy.is_deleted_gracefully() {
            new
        } else {
            old.clone()
        }));
    }

    if let Some(Value::Object(metadata)) = typed::edit_metadata(&mut new).json_mut() {
        metadata.sort_keys();
    }
    Ok(if super::same(&new, old) {
        Deletion::Unchanged
    } else {
        Deletion::Mark(new)
    })
}

/// # Errors
/// 409 if `old` is not the object, or not the version, that the options name.
pub fn check_preconditions(
    kind: &Kind,
    old: &Value,
    options: &DeleteOptions,
) -> Result<(), ApiError> {
    let name = typed::metadata(old).name();
    let uid = typed::metadata(old).uid();
    let version = typed::metadata(old).resource_version();
    let conflict = |what: &str, wanted: &str, found: &str, cause: &str| {
        let why = format!(
            "the {what} in the precondition ({wanted}) does not match the {what} in record ({found}). The object might \
             have been {cause}"
        );
        // Upstream names the stored kind here, and the resource in all other conflicts.
        Err(ApiError::conflict(
            kind.stored_group(),
            &kind.kind,
            name,
            &why,
        ))
    };

    match (&options.uid, &options.resource_version) {
        (Some(wanted), _) if wanted != uid => {
            conflict("UID", wanted, uid, "deleted and then recreated")
        }
        (_, Some(wanted)) if wanted != version => {
            conflict("ResourceVersion", wanted, version, "modified")
        }
        _ => Ok(()),
    }
}

/// Stores the propagation policy as a finalizer, from which the garbage collector reads it.
fn apply_propagation(kind: &Kind, object: &mut Value, options: &DeleteOptions) {
    let mut finalizers = typed::metadata(object).finalizers().as_slice().to_vec();
    let is_policy = |finalizer: &Value| PolicyFinalizer::parse(finalizer.as_str()).is_some();
    let has_policy = finalizers.iter().any(is_policy);
    let policy = match options.propagation.as_deref() {
        Some(policy) => policy,
        // An earlier choice stands unless the client makes a new one.
        None if has_policy => return,
        None => kind.strategy.default_propagation(),
    };

    finalizers.retain(|finalizer| !is_policy(finalizer));
    match Propagation::parse(policy) {
        Some(Propagation::Orphan) => finalizers.push(PolicyFinalizer::Orphan.name().into()),
        Some(Propagation::Foreground) => finalizers.push(PolicyFinalizer::Foreground.name().into()),
        Some(Propagation::Background) | None => {}
    }
    set_meta(
        object,
        "finalizers",
        (!finalizers.is_empty()).then_some(Value::Array(finalizers)),
    );
}

#[cfg(test)]
mod tests {
    use super::super::testing::{WIDGET, context, widget};
    use super::*;
    use crate::catalog::Strategy;

    #[derive(Debug)]
    struct Slow;
    impl Strategy for Slow {
        fn grace_period_s(&self, _object: &Value, requested: Option<i64>) -> i64 {
            requested.unwrap_or(30)
        }
    }

    fn slow() -> Kind {
        Kind {
            strategy: std::sync::Arc::new(Slow),
            ..WIDGET.clone()
        }
    }

    fn options(propagation: &str) -> DeleteOptions {
        DeleteOptions {
            propagation: Some(propagation.into()),
            ..Default::default()
        }
    }

    #[test]
    fn objects_without_finalizers_are_deleted_at_once() {
        assert!(matches!(
            delete(&WIDGET, &widget("a"), &options("Background"), &context()),
            Ok(Deletion::Remove(_))
        ));
    }

    #[test]
    fn foreground_and_orphan_deletions_wait_for_the_garbage_collector() {
        for (policy, finalizer) in [("Foreground", "foregroundDeletion"), ("Orphan", "orphan")] {
            let Ok(Deletion::Mark(marked)) =
                delete(&WIDGET, &widget("a"), &options(policy), &context())
            else {
                panic!("must be marked")
            };
            assert_eq!(marked["metadata"]["finalizers"], json!([finalizer]));
            assert_eq!(
                marked["metadata"]["deletionTimestamp"],
                "2026-01-31T12:00:00Z"
            );
            assert_eq!(marked["metadata"]["generation"], 1);
            assert_eq!(
                delete(&WIDGET, &marked, &DeleteOptions::default(), &context()),
                Ok(Deletion::Unchanged)
            );
        }
    }

    #[test]
    fn grace_periods_can_only_be_shortened() {
        let kind = slow();
        let with = |s| DeleteOptions {
            grace_period_s: s,
            ..Default::default()
        };
        let Ok(Deletion::Mark(marked)) = delete(&kind, &widget("a"), &with(None), &context())
        else {
            panic!()
        };
        assert_eq!(
            marked["metadata"]["deletionTimestamp"],
            "2026-01-31T12:00:30Z"
        );
        assert_eq!(
            delete(&kind, &marked, &with(Some(60)), &context()),
            Ok(Deletion::Unchanged)
        );

        let Ok(Deletion::Mark(shorter)) = delete(&kind, &marked, &with(Some(5)), &context()) else {
            panic!()
        };
        assert_eq!(
            shorter["metadata"]["deletionTimestamp"],
            "2026-01-31T12:00:05Z"
        );
        assert!(matches!(
            delete(&kind, &shorter, &with(Some(0)), &context()),
            Ok(Deletion::Remove(_))
        ));
    }

    #[test]
    fn a_wrong_uid_is_a_conflict() {
        let wrong = DeleteOptions {
            uid: Some("x".into()),
            ..Default::default()
        };
        assert_eq!(
            delete(&WIDGET, &widget("a"), &wrong, &context())
                .unwrap_err()
                .reason,
            "Conflict"
        );
    }

    #[test]
    fn a_misspelt_dry_run_is_refused() {
        let error = DeleteOptions::from_body(&json!({"dryRun": ["all"]})).unwrap_err();
        assert!(
            error.message.contains("dryRun: Unsupported value"),
            "{error}"
        );
    }
}
