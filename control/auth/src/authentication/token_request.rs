//! The `token` subresource of ServiceAccounts: answers a TokenRequest with a token.

use k8s_openapi::api::authentication::v1::TokenRequestSpec;
use k8s_openapi::jiff::Timestamp;
use kontiki_kinds::catalog::json_fields::{items, meta, object_mut, set, set_default};
use kontiki_schema::Gvk;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::authentication_v1::{self, BoundObjectReference};
use kontiki_schema::typed::core_v1;
use serde::{Deserialize as _, Serialize};
use serde_json::{Value, json};

use super::lineage::Lineage;
use super::token::{BoundKind, BoundObject, Issuer, SigningKey, TokenRequest};
use crate::limits;

/// The ServiceAccount for which a token is requested.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
    /// Name and uid of the node of the pod to which the token is bound.
    pub node: Option<(&'a str, &'a str)>,
    /// That of the new token.
    pub lineage: &'a Lineage,
}

/// A TokenRequest as it is answered.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Answer<'a> {
    kind: &'static str,
    api_version: &'static str,
    metadata: Metadata<'a>,
    spec: Spec<'a>,
    status: Status,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Metadata<'a> {
    name: &'a str,
    namespace: &'a str,
    uid: &'a str,
    creation_timestamp: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Spec<'a> {
    audiences: &'a [String],
    expiration_seconds: u64,
    /// As the client has sent it, or null.
    bound_object_ref: &'a Value,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    token: String,
    expiration_timestamp: String,
}

/// Fills in the lifetime, so that policies and webhooks can limit it.
pub fn set_defaults(request: &mut Value) {
    if let Some(spec) = object_mut(request, "spec") {
        set_default(
            spec,
            "expirationSeconds",
            limits::TOKEN_EXPIRATION_S_DEFAULT,
        );
    }
}

/// The request as validating policies and webhooks see it: with the audiences that it will get.
pub fn with_audiences_of(issuer: &Issuer, request: &Value) -> Value {
    let mut request = request.clone();
    if items(&request, "/spec/audiences").is_empty() {
        set(
            &mut request,
            "/spec",
            "audiences",
            json!(issuer.audiences()),
        );
    }
    request
}

/// Answers a TokenRequest. `bound_uid` is the stored uid of the object in `spec.boundObjectRef`;
/// `id` is a fresh UUID.
///
/// # Errors
/// 422 for too short or long an expiry, 400 for a malformed spec, 400 or 409 for an invalid
/// reference, 403 for too long a lineage.
pub fn respond(
    key: &SigningKey,
    body: &Value,
    subject: Subject<'_>,
    bound_uid: Option<&str>,
    now_s: u64,
    id: &str,
) -> Result<Value, ApiError> {
    check_uid(body, subject)?;
    check_lineage(subject.lineage)?;

    let spec = authentication_v1::TokenRequest::of(body).spec();
    // Ignoring a field of the wrong type would lift the restriction that it asks for.
    let typed = Option::<TokenRequestSpec>::deserialize(spec.json());
    let typed =
        typed.map_err(|error| ApiError::bad_request(format!("invalid TokenRequest: {error}")))?;
    let typed = typed.unwrap_or_default();

    let expiration_s = match typed.expiration_seconds {
        Some(wanted_s) => check_expiration(wanted_s)?,
        None => limits::TOKEN_EXPIRATION_S_DEFAULT,
    };
    let bound = bound_object(spec.bound_object_ref(), bound_uid)?;
    let audiences = typed.audiences.filter(|list| !list.is_empty());
    let audiences = audiences.unwrap_or_else(|| key.issuer().audiences().to_vec());

    let request = TokenRequest {
        namespace: subject.namespace.to_owned(),
        service_account: subject.name.to_owned(),
        service_account_uid: subject.uid.to_owned(),
        audiences,
        expiration_s,
        bound,
        node: subject
            .node
            .map(|(name, uid)| BoundObject::new(BoundKind::Node, name, uid)),
        lineage: subject.lineage.clone(),
    };
    let (token, expires_s) = key.mint(&request, now_s, id)?;

    Ok(json!(Answer {
        kind: "TokenRequest",
        api_version: "authentication.k8s.io/v1",
        metadata: Metadata {
            name: subject.name,
            namespace: subject.namespace,
            uid: subject.uid,
            creation_timestamp: rfc3339(now_s)?,
        },
        spec: Spec {
            audiences: &request.audiences,
            // The lifetime may be shorter than requested: `mint` caps it.
            expiration_seconds: expires_s - now_s,
            bound_object_ref: spec.bound_object_ref().json(),
        },
        status: Status {
            token,
            expiration_timestamp: rfc3339(expires_s)?,
        },
    }))
}

/// Dropping a name instead would let its holder escape a revocation.
fn check_lineage(lineage: &Lineage) -> Result<(), ApiError> {
    if lineage.user_count() <= limits::LINEAGE_USERS_MAX {
        return Ok(());
    }

    let why = format!(
        "this credential comes from a chain of more than {} accounts: request the token with an earlier one",
        limits::LINEAGE_USERS_MAX
    );
    Err(ApiError::new(403, "Forbidden", why))
}

fn check_expiration(wanted_s: i64) -> Result<u64, ApiError> {
    let detail = match u64::try_from(wanted_s).unwrap_or(0) {
        seconds if seconds < limits::TOKEN_EXPIRATION_S_MIN => {
            "may not specify a duration less than 10 minutes"
        }
        seconds if seconds > limits::TOKEN_EXPIRATION_S_MAX => {
            "may not specify a duration larger than 2^32 seconds"
        }
        seconds => return Ok(seconds),
    };

    let error = FieldError::invalid("spec.expirationSeconds", &wanted_s.into(), detail);
    Err(ApiError::invalid(
        "authentication.k8s.io",
        "TokenRequest",
        "",
        &[error],
    ))
}

fn rfc3339(unix_s: u64) -> Result<String, ApiError> {
    let time = i64::try_from(unix_s)
        .ok()
        .and_then(|s| Timestamp::from_second(s).ok());
    time.map(kontiki_kinds::time::format)
        .ok_or_else(|| ApiError::internal("the clock is past the year 9999"))
}

fn check_uid(request: &Value, subject: Subject<'_>) -> Result<(), ApiError> {
    let wanted = meta(request, "uid");
    if wanted.is_empty() || wanted == subject.uid {
        return Ok(());
    }

    let why = format!(
        "the UID in the token request ({wanted}) does not match the UID of the service account ({})",
        subject.uid
    );
    Err(ApiError::conflict(
        "authentication.k8s.io",
        "TokenRequest",
        subject.name,
        &why,
    ))
}

/// Checks that the pod to which a token is bound runs as that token's account.
///
/// # Errors
/// 400 if it does not.
pub fn check_account(name: &str, reference: &Value, bound: Option<&Value>) -> Result<(), ApiError> {
    let kind = BoundKind::of_reference(BoundObjectReference::of(reference).kind());
    let is_pod = kind == Some(BoundKind::Pod);
    match bound.map(core_v1::Pod::of) {
        Some(pod) if is_pod && pod.spec().service_account_name() != name => {
            Err(ApiError::bad_request(account_mismatch(name)))
        }
        _ => Ok(()),
    }
}

pub(crate) fn account_mismatch(name: &str) -> String {
    format!(
        "cannot bind token for serviceaccount \"{name}\" to pod running with different serviceaccount name."
    )
}

pub(crate) fn uid_mismatch(uid: &str) -> String {
    format!(
        "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been \
         deleted and then recreated"
    )
}

/// `uid` is the stored object's.
fn bound_object(
    reference: BoundObjectReference<'_>,
    uid: Option<&str>,
) -> Result<Option<BoundObject>, ApiError> {
    if !reference.is_present() {
        return Ok(None);
    }
    let (Some(kind), Some(uid)) = (BoundKind::of_reference(reference.kind()), uid) else {
        return Err(cannot_bind(reference));
    };

    let name = reference.name();
    match reference.uid() {
        wanted if !wanted.is_empty() && wanted != uid => Err(ApiError::conflict(
            "",
            reference.kind(),
            name,
            &uid_mismatch(wanted),
        )),
        _ => Ok(Some(BoundObject::new(kind, name, uid))),
    }
}

fn cannot_bind(reference: BoundObjectReference<'_>) -> ApiError {
    let api_version = reference.api_version();
    let Gvk {
        group,
        version,
        kind,
    } = Gvk::from_api_version(api_version, reference.kind());

    let mut why = format!("cannot bind token to object of type {group}/{version}, Kind={kind}");
    if api_version == "admissionregistration.k8s.io/v1" && kind.ends_with("WebhookConfiguration") {
        why.push_str(" (feature gate APIServerWebhookAuthenticationToken is disabled)");
    }
    ApiError::bad_request(why)
}

#[cfg(test)]
mod tests {
    use kontiki_encodings::jwt;

    use super::*;
    use crate::authentication::token::ISSUER;
    use crate::authentication::token::staleness;

    const ROBOT: Subject<'static> = Subject {
        namespace: "team",
        name: "robot",
        uid: "u",
        node: None,
        lineage: &Lineage::NONE,
    };

    fn answer(spec: &Value, bound_uid: Option<&str>) -> Result<Value, ApiError> {
        let key = SigningKey::from_pem(
            &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .unwrap()
                .serialize_pem(),
        )
        .unwrap();
        respond(
            &key,
            &json!({"spec": spec}),
            ROBOT,
            bound_uid,
            1_767_225_600,
            "id",
        )
    }

    #[test]
    fn a_chain_of_accounts_has_a_limit() {
        let chain = |length: usize| {
            let add = |lineage: Lineage, at: usize| lineage.with_user(&at.to_string(), 0);
            check_lineage(&(0..length).fold(Lineage::NONE, add)).map_err(|error| error.code)
        };
        assert_eq!(chain(limits::LINEAGE_USERS_MAX), Ok(()));
        assert_eq!(chain(limits::LINEAGE_USERS_MAX + 1), Err(403));
    }

    #[test]
    fn tokens_last_an_hour_by_default() {
        let answer = answer(&json!({}), None).unwrap();

        assert_eq!(answer["spec"]["expirationSeconds"], json!(3600));
        assert_eq!(answer["spec"]["audiences"], json!([ISSUER]));
        assert_eq!(
            answer["status"]["expirationTimestamp"],
            json!("2026-01-01T01:00:00Z")
        );
        assert_eq!(
            answer["status"]["token"]
                .as_str()
                .unwrap()
                .split('.')
                .count(),
            3
        );
    }

    #[test]
    fn a_token_bound_to_a_pod_is_for_the_pods_account() {
        let reference = json!({"kind": "Pod", "name": "p"});
        let pod = json!({"spec": {"serviceAccountName": "robot"}});
        assert!(check_account("robot", &reference, Some(&pod)).is_ok());
        assert_eq!(
            check_account("root", &reference, Some(&pod))
                .unwrap_err()
                .code,
            400
        );
        assert!(check_account("root", &json!({"kind": "Secret"}), Some(&json!({}))).is_ok());
    }

    #[test]
    fn an_expiry_may_be_2_to_the_32_seconds_and_no_more() {
        let code = |seconds: u64| {
            let answer = answer(&json!({"expirationSeconds": seconds}), None);
            answer.err().map(|error| error.code)
        };
        assert_eq!([1 << 32, (1 << 32) + 1].map(code), [None, Some(422)]);
    }

    #[test]
    fn short_expiries_and_invalid_references_are_rejected() {
        assert_eq!(
            answer(&json!({"expirationSeconds": 599}), None)
                .unwrap_err()
                .code,
            422
        );
        assert_eq!(
            answer(&json!({"expirationSeconds": -1}), None)
                .unwrap_err()
                .code,
            422
        );

        let service =
            json!({"boundObjectRef": {"apiVersion": "v1", "kind": "Service", "name": "s"}});
        let refused = answer(&service, Some("x")).unwrap_err();
        assert_eq!(
            (refused.code, refused.message.as_str()),
            (400, "cannot bind token to object of type /v1, Kind=Service")
        );

        let pod = json!({"boundObjectRef": {"kind": "Pod", "name": "p", "uid": "1"}});
        assert_eq!(answer(&pod, Some("2")).unwrap_err().code, 409);
        assert!(answer(&pod, Some("1")).is_ok());
    }

    #[test]
    fn a_malformed_restriction_does_not_yield_a_broader_token() {
        let specs = [
            json!({"audiences": "vault"}),
            json!({"expirationSeconds": "600"}),
            json!({"boundObjectRef": {"name": "p"}}),
        ];
        let codes = specs.map(|spec| answer(&spec, None).err().map(|error| error.code));
        assert_eq!(codes, [Some(400); 3]);

        assert!(answer(&Value::Null, None).is_ok());
        assert!(answer(&json!({"audiences": null, "boundObjectRef": null}), None).is_ok());
    }

    #[test]
    fn only_the_usual_token_of_a_pod_lasts_a_year() {
        let lifetime_s = |kind: &str, asked_s: u64, audiences: &[&str]| {
            let spec = json!({"boundObjectRef": {"kind": kind}, "expirationSeconds": asked_s, "audiences": audiences});
            let answer = answer(&spec, Some("1")).unwrap();
            let claims =
                jwt::unverified_claims(answer["status"]["token"].as_str().unwrap()).unwrap();
            claims["exp"].as_u64().unwrap() - claims["iat"].as_u64().unwrap()
        };

        assert_eq!(lifetime_s("Pod", 3607, &[]), 365 * 86_400);
        assert_eq!(lifetime_s("Pod", 3600, &[]), 3600);
        assert_eq!(lifetime_s("Secret", 3607, &[]), 3607);
        assert_eq!(lifetime_s("Pod", 3607, &[ISSUER, "vault"]), 3607);
    }

    #[test]
    fn an_extended_token_is_due_for_renewal_and_stale_after_its_hour() {
        let spec = json!({"boundObjectRef": {"kind": "Pod"}, "expirationSeconds": 3607});
        let status = &answer(&spec, Some("1")).unwrap()["status"];
        assert_eq!(status["expirationTimestamp"], "2026-01-01T01:00:07Z");

        let after =
            |age_s: u64| staleness(status["token"].as_str().unwrap(), 1_767_225_600 + age_s);
        assert_eq!(after(3600), None);
        assert_eq!(
            after(3610).unwrap(),
            "subject: system:serviceaccount:team:robot, seconds after warning threshold: 3"
        );
    }
}
