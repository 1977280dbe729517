//! The protocol of admission webhooks: `AdmissionReview` requests and responses.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{TypeMeta, admission_v1, admissionregistration_v1, meta_v1};
use kontiki_schema::{Gvk, patch, strict};
use serde_json::{Value, json};

use super::constraints::operation;
use crate::admission::{Attributes, Operation};
use crate::catalog::Kind;
use crate::catalog::admissionregistration::types::PatchType;
use crate::catalog::json_fields::text;
use crate::verbs::{DryRun, check_type_of, drop_absent, prune};

const V1: &str = "admission.k8s.io/v1";
/// The reasons of a Status that clients know. Any other is dropped from a denial.
const REASONS: [&str; 19] = [
    "AlreadyExists",
    "BadRequest",
    "Conflict",
    "Expired",
    "Forbidden",
    "Gone",
    "InternalError",
    "Invalid",
    "MethodNotAllowed",
    "NotAcceptable",
    "NotFound",
    "RequestEntityTooLarge",
    "ServerTimeout",
    "ServiceUnavailable",
    "StorageReadError",
    "Timeout",
    "TooManyRequests",
    "Unauthorized",
    "UnsupportedMediaType",
];

/// A write, in the API version that a webhook or a policy asks for.
#[derive(Clone, Copy, Debug)]
pub struct Review<'a> {
    pub write: Attributes<'a>,
    /// `null` for a delete.
    pub object: &'a Value,
    /// The version that the client used.
    pub requested: &'a Kind,
}

/// A webhook's response.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Answer {
    pub denial: Option<ApiError>,
    /// A JSON patch.
    pub patch: Option<Vec<u8>>,
    pub warnings: Vec<String>,
    pub audit: BTreeMap<String, String>,
}

/// Only a mutating webhook may answer with a patch.
#[derive(Clone, Copy)]
enum WebhookKind {
    Mutating,
    Validating,
}

/// Why a webhook's response is invalid.
#[derive(Debug, thiserror::Error)]
enum AnswerError {
    #[error("webhook response was absent")]
    Absent,
    #[error(transparent)]
    Malformed(#[from] ApiError),
    #[error(
        "expected webhook response of {V1}, Kind=AdmissionReview, got {}/{}, Kind={}",
        .0.group, .0.version, .0.kind
    )]
    Kind(Gvk),
    #[error("expected response.uid={expected:?}, got {found:?}")]
    Uid { expected: String, found: String },
    #[error("webhook returned response.patchType but not response.patch")]
    MissingPatch,
    #[error("webhook returned response.patch but not response.patchType")]
    MissingPatchType,
    #[error("unsupported patch type {0:?}")]
    UnsupportedPatchType(String),
    #[error("validating webhook may not return response.patch")]
    ForbiddenPatch,
    #[error("validating webhook may not return response.patchType")]
    ForbiddenPatchType,
    #[error("response.patch is not base64: {0}")]
    Encoding(#[from] base64::DecodeError),
}

impl Review<'_> {
    /// The request without its objects, as expressions see it.
    pub fn request(&self, uid: &str) -> Value {
        let Attributes {
            kind,
            user,
            subresource,
            name,
            dry_run,
            ..
        } = self.write;
        let resource = |kind: &Kind| json!({"group": kind.group, "version": kind.version, "resource": kind.resource});
        let gvk = |kind: &Kind| {
            let Gvk {
                group,
                version,
                kind,
            } = self.body_kind(kind).unwrap_or_else(|| kind.gvk());
            json!({"group": group, "version": version, "kind": kind})
        };

        let mut request = json!({
            "uid": uid,
            "kind": gvk(kind),
            "resource": resource(kind),
            "requestKind": gvk(self.requested),
            "requestResource": resource(self.requested),
            "operation": operation(self.write.operation),
            "userInfo": user.info(),
            "object": null,
            "oldObject": null,
            "dryRun": dry_run,
            "options": self.options(),
        });

        // Go leaves these out if they are empty, and policies ask `has(request.namespace)`.
        let optional = [
            ("name", name),
            ("namespace", self.write.request_namespace()),
            ("subResource", subresource),
            ("requestSubResource", subresource),
        ];
        for (field, value) in optional.into_iter().filter(|(_, value)| !value.is_empty()) {
            request[field] = value.into();
        }
        request
    }

    fn options(&self) -> Value {
        let kind = match self.write.operation {
            Operation::Create => "CreateOptions",
            Operation::Update => "UpdateOptions",
            Operation::Delete => "DeleteOptions",
            Operation::Connect => return Value::Null,
        };

        let mut options = self.write.options.clone();
        let mut type_ = TypeMeta::edit(&mut options).create();
        type_.kind().set(kind);
        type_.api_version().set("meta.k8s.io/v1");
        if self.write.dry_run {
            // All three kinds of options have this field.
            meta_v1::DeleteOptions::edit(&mut options)
                .dry_run()
                .set_items([DryRun::All.name()]);
        }
        options
    }

    /// The body of the request to a webhook.
    pub fn body(&self, api_version: &str, uid: &str) -> Value {
        let mut request = self.request(uid);
        let mut fields = admission_v1::AdmissionRequest::edit(&mut request);
        fields.object().set(self.object.clone());
        fields
            .old_object()
            .set(self.write.old.cloned().unwrap_or_default());

        json!({"apiVersion": api_version, "kind": "AdmissionReview", "request": request})
    }

    /// Applies a JSON patch to the object.
    ///
    /// # Errors
    /// Why the patch does not apply, or its result is not of the object's type.
    pub fn patched(&self, operations: &[u8]) -> Result<Value, String> {
        let patched = patch::json_explained(self.object, operations);
        let decoded = self.decoded(patched.map_err(|error| error.to_string())?);
        decoded.map_err(|error| error.message)
    }

    /// Treats a changed object like the body of a request, so that nothing is stored that clients
    /// cannot read. Later hooks rely on its defaults: a container's limits are also its requests.
    pub(super) fn decoded(&self, mut new: Value) -> Result<Value, ApiError> {
        if new == *self.object {
            return Ok(new);
        }

        let kind = self.write.kind;
        if let Some(gvk) = self.body_kind(kind) {
            strict::prune(&gvk, &mut new)?;
        } else {
            prune(kind, &mut new)?;
            check_type_of(&kind.group, &kind.version, &kind.kind, &mut new)?;
            drop_absent(kind, &mut new);
            kind.strategy.default(&mut new);
            kind.type_ref().complete(&mut new);
        }
        Ok(new)
    }

    /// The kind of a subresource that has its own, such as Scale.
    fn body_kind(&self, kind: &Kind) -> Option<Gvk> {
        let body = kind
            .subresource(self.write.subresource)
            .filter(|body| body.kind != kind.kind)?;
        Some(Gvk::new(&body.group, &body.version, &body.kind))
    }
}

/// The first version of `AdmissionReview` that both the webhook and this server speak.
pub fn api_version(webhook: &Value) -> &'static str {
    let webhook = admissionregistration_v1::ValidatingWebhook::of(webhook);
    let mut versions = webhook.admission_review_versions().iter();
    match versions.find(|version| matches!(*version, "v1" | "v1beta1")) {
        Some("v1beta1") => "admission.k8s.io/v1beta1",
        _ => V1,
    }
}

/// Reads the response of a mutating webhook.
///
/// # Errors
/// Why the response is invalid.
pub fn answer(webhook: &Value, uid: &str, review: &Value) -> Result<Answer, String> {
    read_answer(WebhookKind::Mutating, webhook, uid, review).map_err(|error| error.to_string())
}

/// Reads the response of a validating webhook.
///
/// # Errors
/// Why the response is invalid.
pub fn validating_answer(webhook: &Value, uid: &str, review: &Value) -> Result<Answer, String> {
    read_answer(WebhookKind::Validating, webhook, uid, review).map_err(|error| error.to_string())
}

fn read_answer(
    kind: WebhookKind,
    webhook: &Value,
    uid: &str,
    review: &Value,
) -> Result<Answer, AnswerError> {
    let response = admission_v1::AdmissionReview::of(review).response();
    if !response.json().is_object() {
        return Err(AnswerError::Absent);
    }
    // A field of the wrong type is a failure of the webhook, which may be ignored, and no denial.
    let gvk = Gvk::from_api_version(V1, "AdmissionReview");
    strict::prune(&gvk, &mut json!({"response": response.json()}))?;

    // Responses of v1beta1 need not repeat their type, the uid or the type of their patch.
    if api_version(webhook) == V1 {
        check_envelope(uid, review)?;
        check_patch(kind, response)?;
    }

    let patch = Some(response.patch())
        .filter(|patch| !patch.is_empty())
        .map(|patch| STANDARD.decode(patch));
    Ok(Answer {
        denial: (!response.allowed()).then(|| denial(text(webhook, "/name"), response.status())),
        patch: patch.transpose()?,
        warnings: response
            .warnings()
            .as_slice()
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect(),
        audit: serde_json::from_value(response.audit_annotations().json().clone())
            .unwrap_or_default(),
    })
}

fn check_patch(
    kind: WebhookKind,
    response: admission_v1::AdmissionResponse<'_>,
) -> Result<(), AnswerError> {
    use WebhookKind::{Mutating, Validating};

    match (kind, response.patch(), response.patch_type()) {
        (_, "", None) => Ok(()),
        (Validating, "", Some(_)) => Err(AnswerError::ForbiddenPatchType),
        (Validating, ..) => Err(AnswerError::ForbiddenPatch),
        (Mutating, "", Some(_)) => Err(AnswerError::MissingPatch),
        (Mutating, _, None) => Err(AnswerError::MissingPatchType),
        (Mutating, _, Some(type_)) if PatchType::JsonPatch.is(type_) => Ok(()),
        (Mutating, _, Some(other)) => Err(AnswerError::UnsupportedPatchType(other.to_owned())),
    }
}

fn check_envelope(uid: &str, review: &Value) -> Result<(), AnswerError> {
    let api_version = TypeMeta::of(review).api_version();
    let kind = TypeMeta::of(review).kind();
    if (api_version, kind) != (V1, "AdmissionReview") {
        return Err(AnswerError::Kind(Gvk::from_api_version(api_version, kind)));
    }

    let response = admission_v1::AdmissionReview::of(review).response();
    let found = response.uid();
    if found != uid {
        return Err(AnswerError::Uid {
            expected: uid.to_owned(),
            found: found.to_owned(),
        });
    }
    Ok(())
}

fn denial(name: &str, status: meta_v1::Status<'_>) -> ApiError {
    let denied = format!("admission webhook {name:?} denied the request");
    let message = match (status.message(), status.reason()) {
        ("", "") => format!("{denied} without explanation"),
        ("", reason) => format!("{denied}: {reason}"),
        (message, _) => format!("{denied}: {message}"),
    };

    // A denial must not reach the client as a success.
    let code = u16::try_from(status.code()).ok().filter(|it| *it >= 400);
    let reason = REASONS.into_iter().find(|known| *known == status.reason());

    // kubectl prints the causes of an `Invalid` status instead of its message.
    ApiError {
        details: Some(status.details().json())
            .filter(|it| it.is_object())
            .cloned(),
        ..ApiError::new(code.unwrap_or(400), reason.unwrap_or_default(), message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::dynamic::testing::write;

    fn read(response: Value) -> Result<Answer, String> {
        answer(
            &json!({"name": "hook.io"}),
            "u",
            &json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}),
        )
    }

    #[test]
    fn responses_allow_patch_or_deny() {
        let patched = read(
            json!({"uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": "W10=", "warnings": ["w"]}),
        );
        assert_eq!(
            patched,
            Ok(Answer {
                patch: Some(b"[]".to_vec()),
                warnings: vec!["w".to_owned()],
                ..Answer::default()
            })
        );

        let denied =
            read(json!({"uid": "u", "allowed": false, "status": {"message": "no", "code": 403}}))
                .unwrap()
                .denial
                .unwrap();
        assert_eq!(
            (denied.code, denied.message.as_str()),
            (403, "admission webhook \"hook.io\" denied the request: no")
        );
        assert_eq!(read(json!({"uid": "u"})).unwrap().denial.unwrap().code, 400);

        let error = read(json!({"uid": "other", "allowed": true})).unwrap_err();
        assert!(error.contains("expected response.uid"), "{error}");
    }

    #[test]
    fn webhooks_of_v1beta1_may_omit_the_envelope() {
        let bare = json!({"response": {"allowed": true}});
        assert_eq!(
            answer(&json!({"admissionReviewVersions": ["v1beta1"]}), "u", &bare),
            Ok(Answer::default())
        );
        let webhook = json!({"admissionReviewVersions": ["v1", "v1beta1"]});
        let error = answer(&webhook, "u", &bare).unwrap_err();
        assert!(error.contains("expected webhook response of"), "{error}");
    }

    #[test]
    fn a_malformed_response_is_a_failure_and_no_denial() {
        for (response, expected) in [
            (Value::Null, "response was absent"),
            (json!({"uid": "u", "allowed": "true"}), "allowed"),
            (
                json!({"uid": "u", "patchType": "JSONPatch"}),
                "but not response.patch",
            ),
        ] {
            let error = read(response).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_validating_webhook_may_not_patch() {
        let response =
            json!({"uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": "W10="});
        let review = json!({"apiVersion": V1, "kind": "AdmissionReview", "response": response});
        let error = validating_answer(&json!({}), "u", &review).unwrap_err();
        assert_eq!(error, "validating webhook may not return response.patch");
    }

    #[test]
    fn a_denial_keeps_its_reason() {
        let answer = read(json!({"uid": "u", "status": {"code": 409, "reason": "AlreadyExists"}}));
        assert_eq!(answer.unwrap().denial.unwrap().reason, "AlreadyExists");
    }

    #[test]
    fn a_namespace_is_its_own_namespace_and_a_node_has_none() {
        let namespace = |resource| {
            write("", resource, |write| {
                let review = Review {
                    write: *write,
                    object: &Value::Null,
                    requested: write.kind,
                };
                review.request("").get("namespace").cloned()
            })
        };

        assert_eq!(namespace("namespaces"), Some(json!("a")));
        assert_eq!(namespace("pods"), Some(json!("default")));
        assert_eq!(namespace("nodes"), None);
    }
}
