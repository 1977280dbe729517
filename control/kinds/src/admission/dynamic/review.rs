//! The protocol of admission webhooks: `AdmissionReview` requests and responses.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{admission_v1, admissionregistration_v1, meta_v1};
use kontiki_schema::{Gvk, patch, strict};
use serde_json::{Value, json};

use super::constraints::operation;
use crate::admission::{Attributes, Operation};
use crate::catalog::Kind;
use crate::catalog::json_fields::text;
use crate::verbs::{drop_absent, prune};

const V1: &str = "admission.k8s.io/v1";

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

impl Review<'_> {
    /// The request without its objects, as expressions see it.
    pub fn request(&self, uid: &str) -> Value {
        let Attributes {
            kind,
            user,
            subresource,
            name,
            namespace,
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
            "name": name,
            "namespace": namespace.unwrap_or_default(),
            "operation": operation(self.write.operation),
            "userInfo": user.info(),
            "dryRun": dry_run,
            "options": self.options(),
        });
        if !subresource.is_empty() {
            request["subResource"] = subresource.into();
            request["requestSubResource"] = subresource.into();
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
        options["kind"] = kind.into();
        options["apiVersion"] = "meta.k8s.io/v1".into();
        if self.write.dry_run {
            options["dryRun"] = json!(["All"]);
        }
        options
    }

    /// The body of the request to a webhook.
    pub fn body(&self, api_version: &str, uid: &str) -> Value {
        let mut request = self.request(uid);
        request["object"] = self.object.clone();
        request["oldObject"] = self.write.old.cloned().unwrap_or_default();
        json!({"apiVersion": api_version, "kind": "AdmissionReview", "request": request})
    }

    /// Applies a JSON patch to the object.
    ///
    /// # Errors
    /// Why the patch does not apply, or its result is not of the object's type.
    pub fn patched(&self, operations: &[u8]) -> Result<Value, String> {
        let patched = patch::json(self.object, operations).and_then(|new| self.decoded(new));
        patched.map_err(|error| error.message)
    }

    /// Treats a changed object like the body of a request, so that nothing is stored that clients
    /// cannot read.
    pub(super) fn decoded(&self, mut new: Value) -> Result<Value, ApiError> {
        if new == *self.object {
            return Ok(new);
        }

        let kind = self.write.kind;
        let pruned = match self.body_kind(kind) {
            Some(gvk) => strict::prune(&gvk, &mut new).map(drop),
            None => prune(kind, &mut new).map(|_| drop_absent(kind, &mut new)),
        };
        pruned.map(|()| new)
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

/// Reads a webhook's response.
///
/// # Errors
/// Why the response is invalid.
pub fn answer(webhook: &Value, uid: &str, review: &Value) -> Result<Answer, String> {
    let response = review
        .get("response")
        .ok_or("webhook response was absent")?;
    // Responses of v1beta1 need not repeat their type, the uid or the type of their patch.
    if api_version(webhook) == V1 {
        check_envelope(uid, review)?;
    }

    let response = admission_v1::AdmissionResponse::of(response);
    let patch = Some(response.patch())
        .filter(|patch| !patch.is_empty())
        .map(|patch| STANDARD.decode(patch));
    Ok(Answer {
        denial: (!response.allowed()).then(|| denial(text(webhook, "/name"), response.status())),
        patch: patch
            .transpose()
            .map_err(|error| format!("response.patch is not base64: {error}"))?,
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

fn check_envelope(uid: &str, review: &Value) -> Result<(), String> {
    let api_version = text(review, "/apiVersion");
    let kind = text(review, "/kind");
    if (api_version, kind) != (V1, "AdmissionReview") {
        return Err(format!(
            "expected webhook response of {V1}, Kind=AdmissionReview, got {api_version}, Kind={kind}"
        ));
    }

    let response = admission_v1::AdmissionReview::of(review).response();
    let found = response.uid();
    if found != uid {
        return Err(format!("expected response.uid={uid:?}, got {found:?}"));
    }

    match (response.patch(), response.patch_type().unwrap_or_default()) {
        ("", _) | (_, "JSONPatch") => Ok(()),
        (_, other) => Err(format!("unsupported patch type {other:?}")),
    }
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
    let reason = match status.reason() {
        "Forbidden" => "Forbidden",
        "Invalid" => "Invalid",
        "BadRequest" => "BadRequest",
        "Conflict" => "Conflict",
        _ => "",
    };

    // kubectl prints the causes of an `Invalid` status instead of its message.
    ApiError {
        details: status.json().get("details").cloned(),
        ..ApiError::new(code.unwrap_or(400), reason, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
