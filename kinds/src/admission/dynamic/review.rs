//! The protocol of admission webhooks: `AdmissionReview` requests and responses.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_schema::status::ApiError;
use serde_json::{Value, json};

use super::constraints::operation;
use crate::admission::{Attributes, Operation};
use crate::catalog::Kind;
use crate::catalog::json_fields::{items, text};

/// What a webhook answers about an allowed write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// A JSON patch.
    pub patch: Option<Vec<u8>>,
    pub warnings: Vec<String>,
}

/// The request without its objects, as expressions see it.
#[must_use]
pub fn request(write: &Attributes<'_>, uid: &str) -> Value {
    let Attributes { kind, user, subresource, .. } = write;
    let gvk = json!({"group": kind.group, "version": kind.version, "kind": kind.kind});
    let resource = json!({"group": kind.group, "version": kind.version, "resource": kind.resource});
    let options = match write.operation {
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
        Operation::Delete => "DeleteOptions",
    };
    let mut request = json!({
        "uid": uid,
        "kind": gvk,
        "resource": resource,
        "requestKind": gvk,
        "requestResource": resource,
        "name": write.name,
        "namespace": write.namespace.unwrap_or_default(),
        "operation": operation(write.operation),
        "userInfo": user.info(),
        "dryRun": write.dry_run,
        "options": {"kind": options, "apiVersion": "meta.k8s.io/v1"},
    });
    if !subresource.is_empty() {
        request["subResource"] = (*subresource).into();
        request["requestSubResource"] = (*subresource).into();
    }
    request
}

/// The body for a webhook. `object` is ignored for a delete. The client has used the version `requested`.
#[must_use]
pub fn body(write: &Attributes<'_>, requested: &Kind, object: &Value, uid: &str) -> Value {
    let mut request = request(write, uid);
    let Kind { group, version, kind, resource, .. } = requested;
    request["requestKind"] = json!({"group": group, "version": version, "kind": kind});
    request["requestResource"] = json!({"group": group, "version": version, "resource": resource});
    request["object"] = if write.operation == Operation::Delete { Value::Null } else { object.clone() };
    request["oldObject"] = write.old.cloned().unwrap_or_default();
    json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": request})
}

/// Reads the response of the webhook `name`.
///
/// # Errors
/// `Err(Ok(_))` if it denies the write, `Err(Err(_))` if the response is invalid.
pub fn answer(name: &str, uid: &str, review: &Value) -> Result<Answer, Result<ApiError, String>> {
    let response = &review["response"];
    let expected = ("admission.k8s.io/v1", "AdmissionReview");
    let found = (text(review, "/apiVersion"), text(review, "/kind"));
    if found != expected {
        let why = format!(
            "expected webhook response of {}, Kind={}, got {}, Kind={}",
            expected.0, expected.1, found.0, found.1
        );
        return Err(Err(why));
    }
    if text(response, "/uid") != uid {
        return Err(Err(format!("expected response.uid={uid:?}, got {:?}", text(response, "/uid"))));
    }
    if response["allowed"] != true {
        return Err(Ok(denial(name, &response["status"])));
    }
    let warnings = items(response, "/warnings").iter().filter_map(Value::as_str).map(str::to_owned).collect();
    let patch = match text(response, "/patch") {
        "" => None,
        patch if text(response, "/patchType") == "JSONPatch" => {
            Some(STANDARD.decode(patch).map_err(|error| Err(format!("response.patch is not base64: {error}")))?)
        }
        _ => return Err(Err(format!("unsupported patch type {:?}", text(response, "/patchType")))),
    };
    Ok(Answer { patch, warnings })
}

fn denial(name: &str, status: &Value) -> ApiError {
    let denied = format!("admission webhook {name:?} denied the request");
    let message = match (text(status, "/message"), text(status, "/reason")) {
        ("", "") => format!("{denied} without explanation"),
        ("", reason) => format!("{denied}: {reason}"),
        (message, _) => format!("{denied}: {message}"),
    };
    let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok()).filter(|code| *code >= 400);
    let reason = match text(status, "/reason") {
        "Forbidden" => "Forbidden",
        "Invalid" => "Invalid",
        "BadRequest" => "BadRequest",
        "Conflict" => "Conflict",
        _ => "",
    };
    ApiError::new(code.unwrap_or(400), reason, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(response: Value) -> Result<Answer, Result<ApiError, String>> {
        answer(
            "hook.io",
            "u",
            &json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}),
        )
    }

    #[test]
    fn responses_allow_patch_or_deny() {
        let patched =
            read(json!({"uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": "W10=", "warnings": ["w"]}));
        assert_eq!(patched, Ok(Answer { patch: Some(b"[]".to_vec()), warnings: vec!["w".to_owned()] }));
        let denied =
            read(json!({"uid": "u", "allowed": false, "status": {"message": "no", "code": 403}})).unwrap_err().unwrap();
        assert_eq!(
            (denied.code, denied.message.as_str()),
            (403, "admission webhook \"hook.io\" denied the request: no")
        );
        assert_eq!(read(json!({"uid": "u"})).unwrap_err().unwrap().code, 400);
        assert!(read(json!({"uid": "other", "allowed": true})).unwrap_err().is_err());
    }
}
