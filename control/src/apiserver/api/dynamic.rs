//! Runs the admission that objects configure: policies first, then webhooks.
//!
//! Each sees the write in the API version that it asks for, so clients cannot avoid it by using
//! another version.

use std::borrow::Cow;
use std::sync::Arc;

use futures::future::join_all;
use kontiki_kinds::admission::dynamic::expressions::Authorizer;
use kontiki_kinds::admission::dynamic::policy::{BoundPolicy, param_kind};
use kontiki_kinds::admission::dynamic::review::Review;
use kontiki_kinds::admission::{Attributes, Operation};
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::admissionregistration_v1::{MutatingAdmissionPolicy, MutatingWebhook};
use serde_json::Value;

use super::WriteOptions;
use super::admission::Admission;
use super::hooks::{Hook, Phase};
use super::webhooks::Invocation;
use crate::object::AnyObject;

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
    /// Empty if the request names no object.
    name: &'a str,
}

impl Admission {
    /// Runs the mutating hooks. Returns whether the object must be prepared for its verb again,
    /// because a hook can set nothing that the client could not.
    pub(super) async fn run_mutating(
        &self,
        phase: &Phase,
        options: &WriteOptions,
        write: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<bool, ApiError> {
        let hooks = self.hooks(phase, write);
        if hooks.is_empty() {
            return Ok(false);
        }

        // Patches count on the fields that Go always writes, such as a container's `resources`.
        if AnyObject(object).is_of(write.kind) {
            write.kind.type_ref().complete(object);
        }

        // Hooks recognize a new object by what the server has not filled in yet.
        let is_new = write.operation == Operation::Create
            && write.subresource.is_empty()
            && write.kind.is_stored();
        if is_new {
            let name = options.is_unnamed.then_some("name");
            for field in ["uid", "creationTimestamp", "generation"]
                .into_iter()
                .chain(name)
            {
                set_meta(object, field, None);
            }
        }

        let managers = object["metadata"].get("managedFields").cloned();
        let is_changed = self.run_rounds(&hooks, options, write, object).await?;
        if is_changed {
            super::repair::restore_managers(object, managers, write.warnings);
        }
        Ok(is_changed || is_new)
    }

    /// Runs the hooks one by one, and returns whether any has changed the object. If so, the plugins
    /// run again, and then the hooks that ask for it and have not seen the result.
    async fn run_rounds(
        &self,
        hooks: &[Hook],
        options: &WriteOptions,
        write: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<bool, ApiError> {
        let mut reinvoked = Vec::new();
        // How many of them ran before the last change.
        let mut outdated = None;
        for hook in hooks {
            let outcome = self.mutate_by(hook, 0, options, write, object).await?;
            if outcome == Outcome::Changed {
                outdated = Some(reinvoked.len());
            }
            if outcome != Outcome::Skipped && hook.is_reinvoked() {
                reinvoked.push(hook);
            }
        }

        let Some(outdated) = outdated else {
            return Ok(false);
        };

        let before = object.clone();
        self.mutate_by_plugins(write, object).await?;
        let mut is_changed = *object != before;
        for (at, hook) in reinvoked.into_iter().enumerate() {
            // Unlike a webhook, a policy also runs again after its own change.
            if is_changed || at < outdated || hook.binding.is_some() {
                is_changed |=
                    self.mutate_by(hook, 1, options, write, object).await? == Outcome::Changed;
            }
        }
        Ok(true)
    }

    /// Runs the validating policies and, if they admit the write, the webhooks concurrently. A
    /// denial does not stop the others of its kind, whose warnings and audit annotations count.
    pub(super) async fn run_validating(
        &self,
        phase: &Phase,
        options: &WriteOptions,
        write: &Attributes<'_>,
        object: &Value,
    ) -> Result<(), ApiError> {
        // By now, a new object has its generated name.
        let is_unnamed = options.is_unnamed && write.operation == Operation::Delete;
        let hooks = self.hooks(phase, write);

        let mut verdict = Ok(());
        let mut webhooks = Vec::new();
        for hook in &hooks {
            let Some(seen) = self.versioned(hook, write, is_unnamed, object).await? else {
                continue;
            };
            let review = seen.review(write);

            if let Some(binding) = &hook.binding {
                let authorizer = self.authorizer(write.user);
                verdict = verdict.and(
                    self.bound(hook, &binding.object, &authorizer)
                        .validate(&review),
                );
            } else if verdict.is_ok() && self.is_wanted(&hook.own, &review)? {
                webhooks.push((hook, seen));
            }
        }
        verdict?;

        let mut calls = Vec::new();
        for (index, (hook, seen)) in webhooks.iter().enumerate() {
            let invocation = Invocation {
                hook,
                review: seen.review(write),
                options,
                round: 0,
                index,
            };
            calls.push(invocation.validate(self));
        }
        join_all(calls).await.into_iter().collect()
    }

    async fn mutate_by(
        &self,
        hook: &Hook,
        round: u8,
        options: &WriteOptions,
        write: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<Outcome, ApiError> {
        let Some(seen) = self
            .versioned(hook, write, options.is_unnamed, object)
            .await?
        else {
            return Ok(Outcome::Skipped);
        };
        let review = seen.review(write);

        let changed = match &hook.binding {
            Some(_) if write.operation == Operation::Delete => return Ok(Outcome::Skipped),
            Some(binding) => {
                let authorizer = self.authorizer(write.user);
                let new = self
                    .bound(hook, &binding.object, &authorizer)
                    .mutate(&review)?;
                Some(new).filter(|new| new != review.object)
            }
            None if !self.is_wanted(&hook.own, &review)? => return Ok(Outcome::Skipped),
            None => {
                let invocation = Invocation {
                    hook,
                    review,
                    options,
                    round,
                    index: hook.index,
                };
                invocation.mutate(self).await?
            }
        };
        let Some(new) = changed else {
            return Ok(Outcome::Unchanged);
        };

        *object = match seen.kind {
            Some(kind) => self.convert(&kind, write.kind, &new).await?.into_owned(),
            None => new,
        };
        Ok(Outcome::Changed)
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
        if phase.is_empty() {
            return Vec::new();
        }
        phase.covering(write, &self.versions(write.kind))
    }

    /// A write as the hook sees it. `None` if the hook does not apply.
    async fn versioned<'a>(
        &self,
        hook: &Hook,
        write: &Attributes<'a>,
        is_unnamed: bool,
        object: &'a Value,
    ) -> Result<Option<VersionedWrite<'a>>, ApiError> {
        let mut parts = std::iter::once(&hook.own).chain(&hook.binding);
        if !parts.all(|part| part.constraints.selects(write, object, self)) {
            return Ok(None);
        }

        self.wait_for_params(hook, write).await?;

        let name = if is_unnamed { "" } else { write.name };
        let Some(kind) = &hook.kind else {
            return Ok(Some(VersionedWrite {
                kind: None,
                object: Cow::Borrowed(object),
                old: write.old.map(Cow::Borrowed),
                name,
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
            name,
        }))
    }

    /// A cache that lags, or has only just started, would report a policy's parameters as missing.
    async fn wait_for_params(&self, hook: &Hook, write: &Attributes<'_>) -> Result<(), ApiError> {
        let (Some(binding), Some(kind)) = (&hook.binding, param_kind(&hook.own.object, self))
        else {
            return Ok(());
        };
        let cache = self.caches.cache(&kind);
        cache.wait_ready().await?;

        let is_missing = self
            .bound(hook, &binding.object, &self.authorizer(write.user))
            .lacks_named_param(write);
        if is_missing {
            cache.wait_for_latest().await?;
        }
        Ok(())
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
        if !AnyObject(object).is_of(from) {
            return Ok(Cow::Borrowed(object));
        }
        Ok(Cow::Owned(self.converter.between(from, to, object).await?))
    }
}

impl Hook {
    fn is_reinvoked(&self) -> bool {
        let own = &self.own.object;
        let policy = match self.binding {
            Some(_) => MutatingAdmissionPolicy::of(own)
                .spec()
                .reinvocation_policy(),
            None => MutatingWebhook::of(own)
                .reinvocation_policy()
                .unwrap_or_default(),
        };
        policy == "IfNeeded"
    }
}

impl VersionedWrite<'_> {
    fn review<'a>(&'a self, write: &Attributes<'a>) -> Review<'a> {
        Review {
            write: Attributes {
                kind: self.kind.as_deref().unwrap_or(write.kind),
                old: self.old.as_deref(),
                name: self.name,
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
