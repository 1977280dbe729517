//! PodCertificateRequest: a node agent asks for a certificate on behalf of a pod.

use std::borrow::Cow;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::certificates_v1;
use serde_json::{Value, json};

use crate::catalog::json_fields::labels_text;
use crate::catalog::{Column, Strategy, checks, name_cell, published};

pub(crate) const LIFETIME_S: std::ops::RangeInclusive<i64> = 3600..=91 * 86_400;
/// Each renewal creates a request, which is of no use once the node has read it.
const KEPT_S: i64 = 30 * 60;

#[derive(Debug)]
pub(crate) struct PodCertificateRequest;

impl Strategy for PodCertificateRequest {
    fn default(&self, object: &mut Value) {
        let mut request = certificates_v1::PodCertificateRequest::edit(object);
        request.spec().max_expiration_seconds().set_default(86_400);
    }

    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn storage_ttl_s(&self) -> Option<i64> {
        Some(KEPT_S)
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        let spec = certificates_v1::PodCertificateRequest::of(object).spec();
        let fields = [
            ("signerName", spec.signer_name()),
            ("podName", spec.pod_name()),
            ("nodeName", spec.node_name()),
        ];
        fields
            .map(|(name, value)| (format!("spec.{name}").into(), value.to_owned()))
            .into()
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = certificates_v1::PodCertificateRequest::of(object).spec();
        super::signer_name(spec.signer_name(), "spec.signerName", &mut errors);
        for (object, name, uid) in [
            ("pod", spec.pod_name(), spec.pod_uid()),
            (
                "serviceAccount",
                spec.service_account_name(),
                spec.service_account_uid(),
            ),
            ("node", spec.node_name(), spec.node_uid()),
        ] {
            checks::named(
                names::dns1123_subdomain,
                name,
                format!("spec.{object}Name"),
                &mut errors,
            );
            if uid.is_empty() {
                errors.push(FieldError::invalid(
                    format!("spec.{object}UID"),
                    &json!(""),
                    "must not be empty",
                ));
            }
        }

        match spec.max_expiration_seconds() {
            None => errors.push(FieldError::required(
                "spec.maxExpirationSeconds",
                "must be set",
            )),
            Some(lifetime_s) if !LIFETIME_S.contains(&lifetime_s) => {
                let detail = format!(
                    "must be in the range [{}, {}]",
                    LIFETIME_S.start(),
                    LIFETIME_S.end()
                );
                errors.push(FieldError::invalid(
                    "spec.maxExpirationSeconds",
                    &json!(lifetime_s),
                    &detail,
                ));
            }
            Some(_) => {}
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["spec"])
    }

    fn columns(&self) -> &[Column] {
        published("PodCertificateRequest")
    }

    fn cells(&self, object: &Value, _now: &str) -> Vec<Value> {
        let request = certificates_v1::PodCertificateRequest::of(object);
        let states = ["Issued", "Denied", "Failed"];
        let mut conditions = request
            .status()
            .conditions()
            .iter()
            .map(|condition| condition.type_());
        let state = conditions
            .rfind(|name| states.contains(name))
            .unwrap_or("Pending");

        let spec = request.spec();
        vec![
            name_cell(object),
            spec.pod_name().into(),
            spec.service_account_name().into(),
            spec.node_name().into(),
            spec.signer_name().into(),
            state.into(),
            labels_text(Some(spec.unverified_user_annotations().json())).into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    #[test]
    fn the_pod_is_identified_completely() {
        let kind = kind("certificates.k8s.io", "podcertificaterequests");
        let request =
            "{metadata: {name: a}, spec: {signerName: a.b/c, podName: p, serviceAccountName: s, nodeName: n1, podUID: u,
                        serviceAccountUID: u}}";
        expect![[r#"spec.nodeUID: Invalid value: "": must not be empty"#]]
            .assert_eq(&invalid(kind, request));
        assert_eq!(
            row(kind, request),
            "a | p | s | n1 | a.b/c | Pending | <none>"
        );
    }
}
