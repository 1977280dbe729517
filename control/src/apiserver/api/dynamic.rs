//! Runs the admission that objects configure: policies first, then webhooks.
//!
//! Each sees the write in the API version that it asks for, so clients cannot avoid it by using
//! another version.

use std::borrow::Cow;
use std::sync::Arc;

use futures::future::try_join_all;
use kontiki_kinds::admission::dynamic::constraints::is_exempt;
use kontiki_kinds::admission::dynamic::expressions::Authorizer;
use kontiki_kinds::admission::dynamic::policy::{BoundPolicy, param_resource};
use kontiki_kinds::admission::dynamic::review::Review;
use kontiki_kinds::admission::{Attributes, Operation};
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::json_fields::text;
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::admission::Admission;
use super::hooks::{Hook, Phase};

/// What a mutating hook has done with the object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Skipped,
    Unchanged,
    Changed,
}

/// A write in the API version that a hook asks for.
struct VersionedWrite<'a> {
    /// `None` for the version of the write.
    kind: Option<Arc<Kind>>,
    object: Cow<'a, Value>,
    old: Option<Cow<'a, Value>>,
}

impl Admission {
    /// Runs the mutating hooks one by one. If any changes the object, the plugins run again, and
    /// then the hooks that ask for it and have not seen the result.
    pub(super) async fn run_mutating(
        &self,
        phase: &Phase,
        write: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<(), ApiError> {
        let hooks = self.hooks(phase, write);
        if hooks.is_empty() {
            return Ok(());
        }

        let managers = object["metadata"].get("managedFields").cloned();
        let mut reinvoked = Vec::new();
        // How many of them ran before the last change.
        let mut outdated = None;
        for hook in &hooks {
            let outcome = self.mutate_by(hook, write, object).await?;
            if outcome == Outcome::Changed {
                outdated = Some(reinvoked.len());
            }
            if outcome != Outcome::Skipped && hook.is_reinvoked() {
                reinvoked.push(hook);
            }
        }

        let Some(outdated) = outdated else {
            return Ok(());
        };

        let before = object.clone();
        self.mutate_by_plugins(write, object).await?;
        let mut is_changed = *object != before;
        for (at, hook) in reinvoked.into_iter().enumerate() {
            if is_changed || at < outdated {
                is_changed |= self.mutate_by(hook, write, object).await? == Outcome::Changed;
            }
        }

        super::repair::restore_managers(object, managers, write.warnings);
        Ok(())
    }

    /// Runs the validating hooks concurrently.
    pub(super) async fn run_validating(
        &self,
        phase: &Phase,
        write: &Attributes<'_>,
        object: &Value,
    ) -> Result<(), ApiError> {
        let hooks = self.hooks(phase, write);
        let calls = hooks
            .iter()
            .map(|hook| self.validate_by(hook, write, object));
        try_join_all(calls).await.map(drop)
    }

    async fn mutate_by(
        &self,
        hook: &Hook,
        write: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<Outcome, ApiError> {
        let Some(seen) = self.versioned(hook, write, object).await? else {
            return Ok(Outcome::Skipped);
        };
        let review = seen.review(write);
        let is_delete = write.operation == Operation::Delete;

        let new = match &hook.binding {
            Some(_) if is_delete => return Ok(Outcome::Skipped),
            Some(binding) => self
                .bound(hook, &binding.object, &self.authorizer(write.user))
                .mutate(&review)?,
            None if !self.is_wanted(&hook.own, &review)? => return Ok(Outcome::Skipped),
            None => match self.call_webhook(&hook.own.object, &review).await? {
                Some(patch) if !is_delete => review.patched(&patch).map_err(ApiError::internal)?,
                _ => return Ok(Outcome::Unchanged),
            },
        };

        if new == *seen.object {
            return Ok(Outcome::Unchanged);
        }
        check_identity(write.operation, &seen.object, &new)?;

        *object = match seen.kind {
            Some(kind) => self.convert(&kind, write.kind, &new).await?.into_owned(),
            None => new,
        };
        // Later hooks and the plugins rely on defaults: a container's limits are also its requests.
        if object["kind"] == write.kind.kind {
            write.kind.strategy.default(object);
        }
        Ok(Outcome::Changed)
    }

    async fn validate_by(
        &self,
        hook: &Hook,
        write: &Attributes<'_>,
        object: &Value,
    ) -> Result<(), ApiError> {
        let Some(seen) = self.versioned(hook, write, object).await? else {
            return Ok(());
        };
        let review = seen.review(write);
        match &hook.binding {
            Some(binding) => self
                .bound(hook, &binding.object, &self.authorizer(write.user))
                .validate(&review),
            None if !self.is_wanted(&hook.own, &review)? => Ok(()),
            None => self.call_webhook(&hook.own.object, &review).await.map(drop),
        }
    }

    fn bound<'a>(
        &'a self,
        hook: &'a Hook,
        binding: &'a Value,
        authorizer: Authorizer<'a>,
    ) -> BoundPolicy<'a> {
        BoundPolicy {
            policy: &hook.own.object,
            programs: &hook.own.programs,
            binding,
            view: self,
            authorizer,
        }
    }

    /// The hooks of a phase whose rules cover the write.
    fn hooks(&self, phase: &Phase, write: &Attributes<'_>) -> Vec<Hook> {
        if phase.is_empty() || is_exempt(write.kind) {
            return Vec::new();
        }
        phase.covering(write, &self.versions(write.kind))
    }

    /// A write as the hook sees it. `None` if the hook does not apply.
    async fn versioned<'a>(
        &self,
        hook: &Hook,
        write: &Attributes<'a>,
        object: &'a Value,
    ) -> Result<Option<VersionedWrite<'a>>, ApiError> {
        let mut parts = std::iter::once(&hook.own).chain(&hook.binding);
        if !parts.all(|part| part.constraints.selects(write, object, self)) {
            return Ok(None);
        }

        // A cache that has only just started would report the parameters as missing.
        if let Some((group, resource, _)) = param_resource(&hook.own.object, self)
            && let Some(params) = self.viewed(group, &resource)
        {
            params.wait_ready().await?;
        }

        let Some(kind) = &hook.kind else {
            return Ok(Some(VersionedWrite {
                kind: None,
                object: Cow::Borrowed(object),
                old: write.old.map(Cow::Borrowed),
            }));
        };
        let old = match write.old {
            Some(old) => Some(self.convert(write.kind, kind, old).await?),
            None => None,
        };
        Ok(Some(VersionedWrite {
            kind: Some(kind.clone()),
            object: self.convert(write.kind, kind, object).await?,
            old,
        }))
    }

    /// The served versions of a kind, some of which may be in another group.
    fn versions(&self, written: &Kind) -> Vec<Arc<Kind>> {
        let is_same = |other: &&Arc<Kind>| {
            other.kind == written.kind && other.storage_prefix == written.storage_prefix
        };
        self.caches
            .catalog()
            .with_resource(&written.resource)
            .filter(is_same)
            .cloned()
            .collect()
    }

    async fn convert<'a>(
        &self,
        from: &Kind,
        to: &Kind,
        object: &'a Value,
    ) -> Result<Cow<'a, Value>, ApiError> {
        // A Scale is the same in all versions.
        if object["kind"] != from.kind {
            return Ok(Cow::Borrowed(object));
        }
        Ok(Cow::Owned(self.converter.between(from, to, object).await?))
    }
}

impl Hook {
    fn is_reinvoked(&self) -> bool {
        let settings = if self.binding.is_some() {
            &self.own.object["spec"]
        } else {
            &self.own.object
        };
        settings["reinvocationPolicy"] == "IfNeeded"
    }
}

impl VersionedWrite<'_> {
    fn review<'a>(&'a self, write: &Attributes<'a>) -> Review<'a> {
        Review {
            write: Attributes {
                kind: self.kind.as_deref().unwrap_or(write.kind),
                old: self.old.as_deref(),
                ..*write
            },
            object: if write.operation == Operation::Delete {
                &Value::Null
            } else {
                &self.object
            },
            requested: write.kind,
        }
    }
}

/// A hook may name a new object, but never turn an object into another one: its key in the store
/// would not match.
fn check_identity(operation: Operation, before: &Value, after: &Value) -> Result<(), ApiError> {
    let name = (operation != Operation::Create).then_some("/metadata/name");
    let mut fixed = [
        "/apiVersion",
        "/kind",
        "/metadata/namespace",
        "/metadata/uid",
    ]
    .into_iter()
    .chain(name);
    match fixed.find(|field| text(before, field) != text(after, field)) {
        Some(field) => Err(ApiError::bad_request(format!(
            "mutating admission must not change {field}"
        ))),
        None => Ok(()),
    }
}
