//! Calls one admission webhook.

use std::time::Duration;

use async_trait::async_trait;
use kontiki_kinds::admission::dynamic::expressions::Scope;
use kontiki_kinds::admission::dynamic::fails_closed;
use kontiki_kinds::admission::dynamic::prepared::Prepared;
use kontiki_kinds::admission::dynamic::review::{self, Answer, Review};
use kontiki_kinds::catalog::json_fields::{items, text};
use kontiki_schema::cel::Budget;
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::admission::Admission;
use crate::clock;

const TIMEOUT_S_DEFAULT: u64 = 10;

/// Sends reviews to webhooks.
#[async_trait]
pub(crate) trait Webhooks: std::fmt::Debug + Send + Sync {
    /// Posts a body to the server of a `clientConfig`, and returns its answer. The server is told
    /// the `timeout`.
    async fn post(&self, config: &Value, body: &Value, timeout: Duration) -> Result<Value, String>;
}

impl Admission {
    /// Calls a webhook, and returns its patch.
    ///
    /// # Errors
    /// If it denies the write, or fails and must not be ignored.
    pub(super) async fn call_webhook(
        &self,
        webhook: &Value,
        review: &Review<'_>,
    ) -> Result<Option<Vec<u8>>, ApiError> {
        let write = &review.write;
        let name = text(webhook, "/name");
        let failed = |why: String| {
            if fails_closed(webhook) {
                return Err(ApiError::internal(format!(
                    "failed calling webhook {name:?}: {why}"
                )));
            }
            tracing::warn!(webhook = name, why, "ignoring a webhook that failed");
            Ok(None)
        };

        if write.dry_run && !matches!(text(webhook, "/sideEffects"), "None" | "NoneOnDryRun") {
            let why = format!("admission webhook {name:?} does not support dry run");
            return Err(ApiError::bad_request(why));
        }
        let Some(webhooks) = self.converter.webhooks() else {
            return failed("the server is starting".to_owned());
        };

        // The response must echo this uid.
        let uid = clock::new_uid();
        let body = review.body(review::api_version(webhook), &uid);
        let timeout = Duration::from_secs(
            webhook["timeoutSeconds"]
                .as_u64()
                .unwrap_or(TIMEOUT_S_DEFAULT),
        );
        let response = match webhooks
            .post(&webhook["clientConfig"], &body, timeout)
            .await
        {
            Ok(response) => response,
            Err(why) => return failed(format!("failed to call webhook: {why}")),
        };

        let Answer {
            denial,
            patch,
            warnings,
            audit,
        } = match review::answer(webhook, &uid, &response) {
            Ok(answer) => answer,
            Err(why) => return failed(format!("received invalid webhook response: {why}")),
        };

        write.warnings.extend(warnings);
        for (key, value) in audit {
            write.audit.set(format!("{name}/{key}"), value);
        }
        denial.map_or(Ok(patch), Err)
    }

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
        match Scope::new(programs, review, self, &authorizer)
            .matches(conditions, &mut Budget::default())
        {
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
