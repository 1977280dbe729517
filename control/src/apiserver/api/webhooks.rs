//! Calls one admission webhook, and records in the audit event what it has done.

use std::time::Duration;

use async_trait::async_trait;
use kontiki_http_client::BoxError;
use kontiki_kinds::admission::dynamic::expressions::Scope;
use kontiki_kinds::admission::dynamic::fails_closed;
use kontiki_kinds::admission::dynamic::prepared::Prepared;
use kontiki_kinds::admission::dynamic::review::{self, Review};
use kontiki_kinds::catalog::json_fields::{items, text};
use kontiki_rules::names;
use kontiki_schema::json::html_escaped;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::admissionregistration_v1::ValidatingWebhook;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::WriteOptions;
use super::admission::Admission;
use super::hooks::Hook;
use crate::apiserver::audit::PATCH_ANNOTATION;
use crate::clock;

const TIMEOUT_S_DEFAULT: u64 = 10;

/// Sends reviews to webhooks.
#[async_trait]
pub(crate) trait Webhooks: std::fmt::Debug + Send + Sync {
    /// Posts a body to the server of a `clientConfig`, and returns its answer.
    async fn post(
        &self,
        config: &Value,
        body: &Value,
        timeout: Timeout,
    ) -> Result<Value, CallError>;
}

/// Why a webhook has given no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("the server is shutting down")]
    ShuttingDown,
    #[error("{0}")]
    Request(BoxError),
}

/// How long a webhook has for its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeout {
    pub enforced: Duration,
    /// What it is told.
    pub announced: Duration,
}

impl From<Duration> for Timeout {
    fn from(timeout: Duration) -> Self {
        Self {
            enforced: timeout,
            announced: timeout,
        }
    }
}

/// One call of a webhook.
pub(super) struct Invocation<'a> {
    pub hook: &'a Hook,
    pub review: Review<'a>,
    pub options: &'a WriteOptions,
    /// 1 for a reinvocation, otherwise 0.
    pub round: u8,
    /// Tells the audit annotations of a round apart.
    pub index: usize,
}

#[derive(Clone, Copy)]
enum WebhookType {
    Mutating,
    Validating,
}

impl WebhookType {
    /// The prefix of the audit annotations about its calls.
    fn annotation(self) -> &'static str {
        match self {
            Self::Mutating => "mutation.webhook.admission.k8s.io",
            Self::Validating => "validating.webhook.admission.k8s.io",
        }
    }
}

/// Why a webhook has not admitted a write.
enum Refusal {
    Denied(ApiError),
    /// The call has failed, and the webhook's `failurePolicy` decides.
    Failed(String),
}

/// The value of an audit annotation about a call of a mutating webhook.
#[derive(Serialize)]
struct Record<'a> {
    configuration: &'a str,
    webhook: &'a str,
    #[serde(flatten)]
    effect: Effect,
}

#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Effect {
    Mutation {
        mutated: bool,
    },
    Patch {
        patch: Vec<Map<String, Value>>,
        patch_type: &'static str,
    },
}

impl Invocation<'_> {
    /// Calls a mutating webhook, and returns the object if it has changed it.
    ///
    /// # Errors
    /// If it denies the write, or fails and must not be ignored.
    pub(super) async fn mutate(&self, admission: &Admission) -> Result<Option<Value>, ApiError> {
        let patch = self.call(admission, WebhookType::Mutating).await;
        let changed = patch.and_then(|patch| patch.map_or(Ok(None), |patch| self.apply(&patch)));

        let mutated = matches!(changed, Ok(Some(_)));
        self.record(
            WebhookType::Mutating.annotation(),
            Effect::Mutation { mutated },
        );
        changed.or_else(|refusal| self.judge(refusal, WebhookType::Mutating).map(|()| None))
    }

    /// Calls a validating webhook.
    ///
    /// # Errors
    /// As [`Self::mutate`].
    pub(super) async fn validate(self, admission: &Admission) -> Result<(), ApiError> {
        match self.call(admission, WebhookType::Validating).await {
            Ok(_) => Ok(()),
            Err(refusal) => self.judge(refusal, WebhookType::Validating),
        }
    }

    /// Returns the webhook's patch.
    async fn call(
        &self,
        admission: &Admission,
        type_: WebhookType,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        let webhook = &self.hook.own.object;
        let write = &self.review.write;
        let name = self.name();
        if write.dry_run && !matches!(text(webhook, "/sideEffects"), "None" | "NoneOnDryRun") {
            let why = format!("admission webhook {name:?} does not support dry run");
            return Err(Refusal::Denied(ApiError::bad_request(why)));
        }
        let Some(webhooks) = admission.converter.webhooks() else {
            return Err(Refusal::Failed("the server is starting".to_owned()));
        };

        // The response must echo this uid.
        let uid = clock::new_uid();
        let body = self.review.body(review::api_version(webhook), &uid);
        // A mutating webhook has all the fields of a validating one.
        let config = ValidatingWebhook::of(webhook).client_config().json();
        let response = webhooks
            .post(config, &body, self.timeout())
            .await
            .map_err(|why| Refusal::Failed(format!("failed to call webhook: {why}")))?;
        let answer = match type_ {
            WebhookType::Mutating => review::answer(webhook, &uid, &response),
            WebhookType::Validating => review::validating_answer(webhook, &uid, &response),
        };
        let answer = answer
            .map_err(|why| Refusal::Failed(format!("received invalid webhook response: {why}")))?;

        write.warnings.extend(answer.warnings);
        for (key, value) in answer.audit {
            let key = format!("{name}/{key}");
            if names::qualified_name(&key).is_none() {
                write.audit.set(key, value);
            }
        }
        answer
            .denial
            .map(Refusal::Denied)
            .map_or(Ok(answer.patch), Err)
    }

    /// The webhook is told the request's remaining time, if that is less than its own.
    fn timeout(&self) -> Timeout {
        let own_s = ValidatingWebhook::of(&self.hook.own.object).timeout_seconds();
        let own_s = own_s.and_then(|seconds| u64::try_from(seconds).ok());
        let own_s = own_s.unwrap_or(TIMEOUT_S_DEFAULT);
        let left_s = self.options.deadline_us.map_or(own_s, |deadline_us| {
            deadline_us
                .saturating_sub(clock::unix_us())
                .div_ceil(1_000_000)
        });

        // The request ends by itself. If its deadline failed the call, a client could choose one
        // by which to skip a webhook whose failures are ignored.
        Timeout {
            enforced: Duration::from_secs(own_s),
            announced: Duration::from_secs(own_s.min(left_s).max(1)),
        }
    }

    /// The patched object, unless it is the same.
    fn apply(&self, patch: &[u8]) -> Result<Option<Value>, Refusal> {
        let internal = |why: String| Refusal::Denied(internal_error(&why));
        let operations: Option<Vec<Map<String, Value>>> =
            serde_json::from_slice(patch).map_err(|why| {
                Refusal::Failed(format!(
                    "received undecodable patch in webhook response: {why}"
                ))
            })?;
        let Some(mut operations) = operations.filter(|all| !all.is_empty()) else {
            return Ok(None);
        };

        if self.review.object.is_null() {
            return Err(internal(format!(
                "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
                self.name()
            )));
        }
        let new = self.review.patched(patch).map_err(internal)?;

        operations.iter_mut().for_each(Map::sort_keys);
        let effect = Effect::Patch {
            patch: operations,
            patch_type: "JSONPatch",
        };
        self.record(PATCH_ANNOTATION, effect);
        Ok(Some(new).filter(|new| new != self.review.object))
    }

    /// Applies the `failurePolicy`.
    fn judge(&self, refusal: Refusal, type_: WebhookType) -> Result<(), ApiError> {
        let name = self.name();
        match refusal {
            Refusal::Denied(error) => Err(error),
            Refusal::Failed(why) if fails_closed(&self.hook.own.object) => Err(internal_error(
                &format!("failed calling webhook {name:?}: {why}"),
            )),
            Refusal::Failed(why) => {
                tracing::warn!(webhook = name, why, "ignoring a webhook that failed");
                self.annotate(&format!("failed-open.{}", type_.annotation()), name);
                Ok(())
            }
        }
    }

    fn name(&self) -> &str {
        text(&self.hook.own.object, "/name")
    }

    fn record(&self, prefix: &str, effect: Effect) {
        let record = Record {
            configuration: &self.hook.configuration,
            webhook: self.name(),
            effect,
        };
        self.annotate(prefix, &json!(record).to_string());
    }

    fn annotate(&self, prefix: &str, value: &str) {
        let key = format!("{prefix}/round_{}_index_{}", self.round, self.index);
        self.review.write.audit.set(key, html_escaped(value));
    }
}

impl Admission {
    /// Whether a webhook's match conditions hold.
    ///
    /// # Errors
    /// 403 if one has no value, unless the webhook's failures are ignored.
    pub(super) fn is_wanted(
        &self,
        webhook: &Prepared,
        review: &Review<'_>,
    ) -> Result<bool, ApiError> {
        let Prepared {
            object: webhook,
            programs,
            ..
        } = webhook;
        let conditions = items(webhook, "/matchConditions");
        if conditions.is_empty() {
            return Ok(true);
        }

        let authorizer = self.authorizer(review.write.user);
        match Scope::new(programs, review, self, &authorizer).meets(conditions) {
            Ok(is_wanted) => Ok(is_wanted),
            Err(why) if fails_closed(webhook) => Err(review.write.forbidden(&why)),
            Err(why) => {
                tracing::warn!(
                    webhook = text(webhook, "/name"),
                    why,
                    "ignoring a webhook whose condition failed"
                );
                Ok(false)
            }
        }
    }
}

/// Kubernetes repeats the message as the cause.
fn internal_error(why: &str) -> ApiError {
    ApiError {
        details: Some(json!({"causes": [{"message": why}]})),
        ..ApiError::internal(why)
    }
}
