//! Conversion between the versions of a custom resource by a webhook: `ConversionReview` requests,
//! and the checks of its answers. The API server sends them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_encodings::invalid::Invalid;
use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{self, TypeMeta, apiextensions_v1};
use kontiki_tls::Roots;
use serde_json::{Value, json};

use crate::catalog::json_fields::{meta, set_meta};
use crate::catalog::metadata;

keywords! {
    /// The versions of `ConversionReview` that this server speaks.
    enum ReviewVersion {
        V1 = "v1",
        V1Beta1 = "v1beta1",
    }

    enum ConversionStrategy {
        /// Only `apiVersion` changes.
        None,
        Webhook,
    }
}

/// Why a webhook's answer is no successful review.
#[derive(Debug, thiserror::Error)]
enum ReviewError {
    #[error(
        "expected webhook response of {expected}, Kind=ConversionReview, got {api_version}, Kind={kind}"
    )]
    Kind {
        expected: String,
        api_version: String,
        kind: String,
    },
    #[error("no response provided")]
    NoResponse,
    #[error("expected response.uid={expected:?}, got {found:?}")]
    Uid { expected: String, found: String },
    #[error("response.result.status was '{0}', not 'Success'")]
    Status(String),
    /// The webhook's own message.
    #[error("{0}")]
    Refused(String),
}

/// A definition's `spec.conversion.webhook`.
#[derive(Clone, Debug, PartialEq)]
pub struct ConversionWebhook {
    /// URL or Service, and the CA of its certificate.
    pub client_config: Value,
    /// The one that the definition prefers.
    review_version: ReviewVersion,
}

impl ConversionWebhook {
    /// `None` if the definition converts without a webhook.
    pub(super) fn of(definition: &Value) -> Option<Self> {
        let spec = apiextensions_v1::CustomResourceDefinition::of(definition).spec();
        let webhook = spec.conversion().webhook();
        let review_version = webhook
            .conversion_review_versions()
            .iter()
            .find_map(ReviewVersion::parse)?;
        let client_config = webhook.client_config().json().clone();
        ConversionStrategy::Webhook
            .is(spec.conversion().strategy())
            .then_some(Self {
                client_config,
                review_version,
            })
    }

    /// The body of a request.
    pub fn review(&self, uid: &str, api_version: &str, objects: &[&Value]) -> Value {
        json!({
            "apiVersion": self.group_version(),
            "kind": "ConversionReview",
            "request": {"uid": uid, "desiredAPIVersion": api_version, "objects": objects},
        })
    }

    /// Reads the converted objects from the answer to [`Self::review`].
    ///
    /// # Errors
    /// What is wrong with the answer, or why the webhook refuses.
    pub fn converted(
        &self,
        uid: &str,
        api_version: &str,
        objects: &[&Value],
        answer: Value,
    ) -> Result<Vec<Value>, String> {
        let mut response = self
            .successful(uid, answer)
            .map_err(|why| format!("failed: {why}"))?;
        let converted = apiextensions_v1::ConversionResponse::edit(&mut response)
            .converted_objects()
            .create_items()
            .map(std::mem::take)
            .unwrap_or_default();
        if converted.len() != objects.len() {
            return Err(format!(
                "returned {} objects, expected {}",
                converted.len(),
                objects.len()
            ));
        }

        let checked = converted
            .into_iter()
            .zip(objects)
            .enumerate()
            .map(|(at, (new, old))| {
                check(&new, old, api_version)
                    .and_then(|()| with_metadata(new, old))
                    .map_err(|why| {
                        format!("returned invalid converted object at index {at}: {why}")
                    })
            });
        checked.collect()
    }

    fn group_version(&self) -> String {
        format!("apiextensions.k8s.io/{}", self.review_version.name())
    }

    fn successful(&self, uid: &str, mut review: Value) -> Result<Value, ReviewError> {
        // Webhooks of v1beta1 were never held to the kind or the uid.
        let is_strict = self.review_version == ReviewVersion::V1;

        let expected = self.group_version();
        let api_version = TypeMeta::of(&review).api_version();
        let kind = TypeMeta::of(&review).kind();
        if is_strict && (api_version != expected || kind != "ConversionReview") {
            return Err(ReviewError::Kind {
                expected,
                api_version: api_version.to_owned(),
                kind: kind.to_owned(),
            });
        }

        let response = apiextensions_v1::ConversionReview::edit(&mut review)
            .response()
            .take();
        if !response.is_object() {
            return Err(ReviewError::NoResponse);
        }
        let view = apiextensions_v1::ConversionResponse::of(&response);
        let found = view.uid();
        if is_strict && found != uid {
            return Err(ReviewError::Uid {
                expected: uid.to_owned(),
                found: found.to_owned(),
            });
        }

        match (view.result().status(), view.result().message()) {
            ("Success", _) => Ok(response),
            (status, "") => Err(ReviewError::Status(status.to_owned())),
            (_, message) => Err(ReviewError::Refused(message.to_owned())),
        }
    }
}

/// The error if a definition's `caBundle` holds no certificate, as is usual until one is injected.
pub(crate) fn invalid_ca_bundle(definition: &Value) -> Option<FieldError> {
    let spec = apiextensions_v1::CustomResourceDefinition::of(definition).spec();
    let bundle = spec.conversion().webhook().client_config().ca_bundle();
    let is_valid = STANDARD
        .decode(bundle)
        .is_ok_and(|pem| pem.is_empty() || Roots::from_pem(&pem).is_ok());

    let field = "spec.conversion.webhookClientConfig.caBundle";
    let why = "unable to load root certificates: unable to parse bytes as PEM block";
    (!is_valid).then(|| FieldError::invalid(field, &bundle.into(), why))
}

fn check(new: &Value, old: &Value, api_version: &str) -> Result<(), Invalid> {
    let found = TypeMeta::of(new).api_version();
    if found != api_version {
        return Err(Invalid::new(format!(
            "invalid groupVersion (expected {api_version}, received {found})"
        )));
    }

    let expected = TypeMeta::of(old).kind();
    let found = TypeMeta::of(new).kind();
    if found != expected {
        return Err(Invalid::new(format!(
            "invalid kind (expected {expected}, received {found})"
        )));
    }

    for (field, name) in [("name", "name"), ("namespace", "namespace"), ("uid", "UID")] {
        let before = meta(old, field);
        let after = meta(new, field);
        if before != after {
            return Err(Invalid::new(format!(
                "must have the same {name}: {before} != {after}"
            )));
        }
    }
    Ok(())
}

/// A webhook may change labels and annotations, but no other metadata.
fn with_metadata(mut new: Value, old: &Value) -> Result<Value, Invalid> {
    let changed = std::mem::replace(&mut new["metadata"], typed::metadata(old).json().clone());
    for field in ["labels", "annotations"] {
        set_meta(
            &mut new,
            field,
            changed.get(field).filter(|value| !value.is_null()).cloned(),
        );
    }

    let errors = metadata::validate_texts(typed::metadata(&new));
    let error = errors
        .first()
        .map(|error| Invalid::at(&error.field, &error.message));
    error.map_or(Ok(new), Err)
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn webhook(version: &str) -> ConversionWebhook {
        let webhook = json!({"clientConfig": {"url": "https://hook"}, "conversionReviewVersions": ["v2", version]});
        ConversionWebhook::of(
            &json!({"spec": {"conversion": {"strategy": "Webhook", "webhook": webhook}}}),
        )
        .unwrap()
    }

    fn old() -> Value {
        let metadata = json!({"name": "w", "namespace": "a", "uid": "1", "labels": {"a": "1"}, "generation": 3});
        json!({"apiVersion": "test.io/v1", "kind": "Widget", "metadata": metadata, "spec": {"size": 1}})
    }

    fn answer(object: &Value) -> Value {
        let response =
            json!({"uid": "u", "result": {"status": "Success"}, "convertedObjects": [object]});
        json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response})
    }

    fn converted(answer: Value) -> String {
        match webhook("v1").converted("u", "test.io/v2", &[&old()], answer) {
            Ok(objects) => objects
                .iter()
                .map(Value::to_string)
                .collect::<Vec<_>>()
                .join("\n"),
            Err(why) => why,
        }
    }

    fn with(path: &str, value: Value) -> Value {
        let mut object = old();
        object["apiVersion"] = "test.io/v2".into();
        *object.pointer_mut(path).unwrap() = value;
        object
    }

    #[test]
    fn only_labels_and_annotations_of_the_metadata_are_taken_over() {
        let metadata = json!({
            "name": "w", "namespace": "a", "uid": "1", "annotations": {"b": "2"}, "generation": 9, "finalizers": ["x/y"],
        });
        let expected = json!({
            "apiVersion": "test.io/v2", "kind": "Widget",
            "metadata": {"name": "w", "namespace": "a", "uid": "1", "generation": 3, "annotations": {"b": "2"}},
            "spec": {"size": 1},
        });
        let result = webhook("v1").converted(
            "u",
            "test.io/v2",
            &[&old()],
            answer(&with("/metadata", metadata)),
        );

        assert_eq!(result, Ok(vec![expected]));
    }

    #[test]
    fn answers_are_checked() {
        let refused = |result: Value| {
            let mut answer = answer(&old());
            answer["response"]["result"] = result;
            answer
        };
        let mut other_uid = answer(&old());
        other_uid["response"]["uid"] = "x".into();
        let mut empty = answer(&old());
        empty["response"]["convertedObjects"] = json!([]);
        let results = [
            json!({"kind": "Other"}),
            other_uid,
            refused(json!({"status": "Failure", "message": "unknown size"})),
            refused(json!({"status": "Failure"})),
            empty,
            answer(&old()),
            answer(&with("/kind", json!("Gadget"))),
            answer(&with("/metadata/name", json!("x"))),
            answer(&with("/metadata/labels", json!({"a": 1}))),
        ];
        expect![[r#"
            failed: expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got , Kind=Other
            failed: expected response.uid="u", got "x"
            failed: unknown size
            failed: response.result.status was 'Failure', not 'Success'
            returned 0 objects, expected 1
            returned invalid converted object at index 0: invalid groupVersion (expected test.io/v2, received test.io/v1)
            returned invalid converted object at index 0: invalid kind (expected Widget, received Gadget)
            returned invalid converted object at index 0: must have the same name: w != x
            returned invalid converted object at index 0: metadata.labels.a: Invalid value: must be a string"#]]
        .assert_eq(&results.map(converted).join("\n"));

        let label = converted(answer(&with("/metadata/labels", json!({"a": "not valid"}))));
        assert!(
            label.contains("metadata.labels: Invalid value: \"not valid\""),
            "{label}"
        );
    }

    #[test]
    fn old_webhooks_answer_in_their_own_version() {
        let webhook = webhook("v1beta1");
        assert_eq!(
            webhook.review("u", "test.io/v2", &[])["apiVersion"],
            "apiextensions.k8s.io/v1beta1"
        );
        let response = json!({"result": {"status": "Success"}, "convertedObjects": []});
        assert_eq!(
            webhook.converted("u", "test.io/v2", &[], json!({"response": response})),
            Ok(Vec::new())
        );
    }

    #[test]
    fn an_answer_that_is_no_object_is_an_error() {
        let converted = webhook("v1beta1").converted("u", "test.io/v2", &[], json!([]));
        assert_eq!(converted.unwrap_err(), "failed: no response provided");
    }
}
