//! Converts objects for the managers that they have in other API versions.
//!
//! Server-side apply is a pure function, but a conversion may need a webhook. The function then
//! fails, the webhook is called, and the function runs again with all the answers so far.

use std::cell::Cell;
use std::sync::Arc;

use kontiki_kinds::catalog::Kind;
use kontiki_kinds::catalog::json_fields::text;
use kontiki_schema::apply::{Versions, without_managed_fields};
use kontiki_schema::status::ApiError;
use kontiki_schema::types::TypeRef;
use serde_json::Value;

use super::Api;

type Answer = Result<Value, ApiError>;

impl Api {
    /// Runs `work` until it has had all its conversions. It must ask for the same ones each time.
    pub(crate) async fn with_versions<T>(
        &self,
        kind: &Kind,
        mut work: impl FnMut(&dyn Versions) -> T,
    ) -> T {
        let mut answers = Vec::new();
        loop {
            let Question {
                mut object,
                api_version,
            } = {
                let replay = Replay {
                    kind,
                    answers: Cell::new(answers.as_slice()),
                    unanswered: Cell::new(None),
                };
                let result = work(&replay);
                match replay.unanswered.take() {
                    Some(question) => question,
                    None => return result,
                }
            };

            let objects = std::slice::from_mut(&mut object);
            let converted = self
                .inner
                .converter
                .convert(kind, &api_version, objects)
                .await;
            answers.push(converted.map(|()| object).map_err(ApiError::from));
        }
    }
}

/// One run of the function.
struct Replay<'a> {
    kind: &'a Kind,
    /// The webhook's answers that this run has not asked for yet.
    answers: Cell<&'a [Answer]>,
    unanswered: Cell<Option<Question>>,
}

struct Question {
    object: Value,
    api_version: String,
}

impl Versions for Replay<'_> {
    fn type_in(&self, api_version: &str) -> Option<TypeRef<'_>> {
        let Some(custom) = self.kind.strategy.custom() else {
            return Some(self.built_in(api_version)?.type_ref());
        };

        // Without a webhook, a conversion moves no field.
        custom.webhook()?;
        custom.schema_in(api_version).map(TypeRef::of_schema)
    }

    fn convert(&self, object: &Value, api_version: &str) -> Answer {
        if let Some((answer, later)) = self.answers.get().split_first() {
            self.answers.set(later);
            return answer.clone();
        }

        let mut object = without_managed_fields(object);
        let from = self.built_in(text(&object, "/apiVersion"));
        if let Some((from, to)) = from.zip(self.built_in(api_version)) {
            from.strategy.convert_to_storage(&mut object);
            to.strategy.convert_from_storage(&mut object);
            return Ok(object);
        }

        self.unanswered.set(Some(Question {
            object,
            api_version: api_version.to_owned(),
        }));
        Err(ApiError::internal(
            "the conversion webhook has not been called yet",
        ))
    }
}

impl Replay<'_> {
    fn built_in(&self, api_version: &str) -> Option<&'static Arc<Kind>> {
        kontiki_kinds::catalog::kinds().iter().find(|other| {
            other.storage_prefix == self.kind.storage_prefix && other.api_version() == api_version
        })
    }
}
