//! Calls admission webhooks: mutating ones one after the other, validating ones all at once.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::try_join_all;
use kontiki_kinds::admission::dynamic::constraints::{SeenAs, is_exempt, seen_as};
use kontiki_kinds::admission::dynamic::expressions::Scope;
use kontiki_kinds::admission::dynamic::fails_closed;
use kontiki_kinds::admission::dynamic::review::{self, Answer};
use kontiki_kinds::admission::{Attributes, View};
use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::json_fields::{items, text};
use kontiki_kinds::verbs::drop_absent;
use kontiki_schema::cel::Budget;
use kontiki_schema::patch;
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::Api;
use crate::io::clock;

const GROUP: &str = "admissionregistration.k8s.io";
const TIMEOUT_S_DEFAULT: u64 = 10;

/// Sends reviews to webhooks.
#[async_trait]
pub trait Webhooks: std::fmt::Debug + Send + Sync {
    /// Posts a body to the server of a `clientConfig`, and returns its answer.
    async fn post(&self, config: &Value, body: &Value) -> Result<Value, String>;
}

/// A write in the API version that a webhook asks for.
struct Seen<'a> {
    /// `None` for the version of the write.
    kind: Option<Arc<Kind>>,
    object: Cow<'a, Value>,
    old: Option<Cow<'a, Value>>,
}

impl Api {
    /// Lets the mutating webhooks change an object. Those that ask for it are called again if a later one changes it.
    pub(super) async fn call_mutating(&self, write: &Attributes<'_>, object: &mut Value) -> Result<(), ApiError> {
        let webhooks = self.webhooks("mutatingwebhookconfigurations", write);
        let versions = self.versions(write.kind);
        let mut last_change = None;
        for (at, webhook) in webhooks.iter().enumerate() {
            if self.mutate_by(webhook, &versions, write, object).await? {
                last_change = Some(at);
            }
        }
        for webhook in webhooks.iter().take(last_change.unwrap_or(0)) {
            if webhook["reinvocationPolicy"] == "IfNeeded" {
                self.mutate_by(webhook, &versions, write, object).await?;
            }
        }
        Ok(())
    }

    /// Whether the webhook has changed the object.
    async fn mutate_by(
        &self,
        webhook: &Value,
        versions: &[Arc<Kind>],
        write: &Attributes<'_>,
        object: &mut Value,
    ) -> Result<bool, ApiError> {
        let Some(seen) = self.see(webhook, versions, write, object).await? else { return Ok(false) };
        let Some(Answer { patch: Some(patch), .. }) = self.call(webhook, write, &seen).await? else {
            return Ok(false);
        };
        let mut new = patch::json(&seen.object, &patch)?;
        drop_absent(write.kind, &mut new);
        if new == *seen.object {
            return Ok(false);
        }
        *object = match seen.kind {
            Some(kind) => self.inner.converter.between(&kind, write.kind, &new).await?,
            None => new,
        };
        Ok(true)
    }

    /// # Errors
    /// If a validating webhook denies the write.
    pub(super) async fn call_validating(&self, write: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
        let webhooks = self.webhooks("validatingwebhookconfigurations", write);
        let versions = self.versions(write.kind);
        let call = async |webhook: &Value| match self.see(webhook, &versions, write, object).await? {
            Some(seen) => self.call(webhook, write, &seen).await.map(drop),
            None => Ok(()),
        };
        try_join_all(webhooks.iter().map(call)).await.map(drop)
    }

    /// All webhooks of a kind of configuration, in the order of their configurations' names.
    fn webhooks(&self, resource: &str, write: &Attributes<'_>) -> Vec<Value> {
        if is_exempt(write.kind) {
            return Vec::new();
        }
        let configurations = View::list(self, GROUP, resource, None);
        configurations.iter().flat_map(|configuration| items(configuration, "/webhooks").to_vec()).collect()
    }

    /// The served versions of a kind, some of which may be in another group.
    fn versions(&self, written: &Kind) -> Vec<Arc<Kind>> {
        let is_same = |other: &&Arc<Kind>| other.kind == written.kind && other.storage_prefix == written.storage_prefix;
        self.catalog().kinds().iter().filter(is_same).cloned().collect()
    }

    /// A write as the webhook sees it. `None` if the webhook does not apply to it.
    async fn see<'a>(
        &self,
        webhook: &Value,
        versions: &[Arc<Kind>],
        write: &Attributes<'a>,
        object: &'a Value,
    ) -> Result<Option<Seen<'a>>, ApiError> {
        let kind = match seen_as(webhook, write, versions, object, self) {
            None => return Ok(None),
            Some(SeenAs::Written) => {
                let old = write.old.map(Cow::Borrowed);
                return Ok(Some(Seen { kind: None, object: Cow::Borrowed(object), old }));
            }
            Some(SeenAs::Equivalent(kind)) => kind,
        };
        let converted = async |object: &Value| self.inner.converter.between(write.kind, kind, object).await;
        let old = match write.old {
            Some(old) => Some(Cow::Owned(converted(old).await?)),
            None => None,
        };
        let object = Cow::Owned(converted(object).await?);
        Ok(Some(Seen { kind: Some(kind.clone()), object, old }))
    }

    /// Calls a webhook. `None` if its conditions do not match, or it has failed and may be ignored.
    async fn call(&self, webhook: &Value, write: &Attributes<'_>, seen: &Seen<'_>) -> Result<Option<Answer>, ApiError> {
        let (requested, object) = (write.kind, &*seen.object);
        let write = &Attributes { kind: seen.kind.as_deref().unwrap_or(requested), old: seen.old.as_deref(), ..*write };
        let name = text(webhook, "/name");
        let failed = |why: String| {
            if fails_closed(webhook) {
                return Err(ApiError::internal(format!("failed calling webhook {name:?}: {why}")));
            }
            tracing::warn!(webhook = name, why, "ignoring a webhook that failed");
            Ok(None)
        };
        match self.is_wanted(webhook, write, object) {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(why) => return failed(why),
        }
        if write.dry_run && !matches!(text(webhook, "/sideEffects"), "None" | "NoneOnDryRun") {
            let why = format!("admission webhook {name:?} does not support dry run");
            return Err(ApiError::bad_request(why));
        }
        let Some(webhooks) = self.inner.converter.webhooks() else {
            return failed("the server is starting".to_owned());
        };
        let uid = clock::new_uid();
        let body = review::body(write, requested, object, &uid);
        let timeout = Duration::from_secs(webhook["timeoutSeconds"].as_u64().unwrap_or(TIMEOUT_S_DEFAULT));
        let response = tokio::time::timeout(timeout, webhooks.post(&webhook["clientConfig"], &body)).await;
        let response = match response {
            Ok(Ok(response)) => response,
            Ok(Err(why)) => return failed(format!("failed to call webhook: {why}")),
            Err(_) => return failed("failed to call webhook: context deadline exceeded".to_owned()),
        };
        match review::answer(name, &uid, &response) {
            Ok(answer) => {
                write.warnings.extend(answer.warnings.iter().map(String::as_str));
                Ok(Some(answer))
            }
            Err(Ok(denied)) => Err(denied),
            Err(Err(why)) => failed(format!("received invalid webhook response: {why}")),
        }
    }

    fn is_wanted(&self, webhook: &Value, write: &Attributes<'_>, object: &Value) -> Result<bool, String> {
        let conditions = items(webhook, "/matchConditions");
        if conditions.is_empty() {
            return Ok(true);
        }
        let authorizer = self.authorizer(write.user);
        Scope::new(write, object, self, &authorizer).matches(conditions, &mut Budget::default())
    }
}
