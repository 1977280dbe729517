//! Validation of the projections `clusterTrustBundle` and `podCertificate`.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::json;

use super::volumes::{file_path, unreserved_path};
use crate::catalog::certificates::pod_certificate_request::LIFETIME_S;
use crate::catalog::certificates::signer_name;
use crate::catalog::checks;
use crate::catalog::label_selector;

const KEY_TYPES: [&str; 6] = [
    "RSA3072",
    "RSA4096",
    "ECDSAP256",
    "ECDSAP384",
    "ECDSAP521",
    "ED25519",
];

pub(super) fn trust_bundle(
    source: core_v1::ClusterTrustBundleProjection<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let selector = source.label_selector();
    match (source.name(), source.signer_name()) {
        (Some(_), Some(_)) => errors.push(FieldError::invalid(
            path,
            source.json(),
            "only one of name and signerName may be used",
        )),
        (Some(""), None) => errors.push(FieldError::required(
            format!("{path}.name"),
            "must be a valid object name",
        )),
        (Some(_), None) if selector.is_present() => {
            let detail = "labelSelector must be unset if name is specified";
            errors.push(FieldError::invalid(
                format!("{path}.labelSelector"),
                selector.json(),
                detail,
            ));
        }
        (Some(_), None) => {}
        (None, Some(signer)) => {
            signer_name(signer, &format!("{path}.signerName"), errors);
            label_selector::validate(selector.json(), &format!("{path}.labelSelector"), errors);
        }
        (None, None) => errors.push(FieldError::required(
            path,
            "either name or signerName must be specified",
        )),
    }

    file_path(source.path(), path, errors);
}

pub(super) fn pod_certificate(
    source: core_v1::PodCertificateProjection<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    signer_name(source.signer_name(), &format!("{path}.signerName"), errors);
    let key_type = source.key_type();
    checks::one_of(key_type, &KEY_TYPES, format_args!("{path}.keyType"), errors);

    if let Some(lifetime_s) = source
        .max_expiration_seconds()
        .filter(|seconds| !LIFETIME_S.contains(seconds))
    {
        let (min, max) = LIFETIME_S.into_inner();
        let bound = if lifetime_s < min {
            format!(">= {min}")
        } else {
            format!("<= {max}")
        };
        let detail = format!("if provided, maxExpirationSeconds must be {bound}");
        errors.push(FieldError::invalid(
            format!("{path}.maxExpirationSeconds"),
            &json!(lifetime_s),
            &detail,
        ));
    }

    for (field, file) in files(source) {
        unreserved_path(file, format_args!("{path}.{field}"), errors);
    }
    if files(source).iter().all(|(_, file)| file.is_empty()) {
        let detail =
            "specify at least one of credentialBundlePath, keyPath, and certificateChainPath";
        errors.push(FieldError::required(path, detail));
    }
}

/// The paths of the files that it asks for, with their fields.
pub(super) fn files(source: core_v1::PodCertificateProjection<'_>) -> [(&'static str, &str); 3] {
    [
        ("credentialBundlePath", source.credential_bundle_path()),
        ("keyPath", source.key_path()),
        ("certificateChainPath", source.certificate_chain_path()),
    ]
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::catalog::testing::{lines, object};

    #[test]
    fn certificate_projections_are_validated() {
        let mut errors = Vec::new();
        for source in [
            "{path: a, signerName: a.b/c}",
            "{path: /a}",
            "{path: a, name: b, labelSelector: {}}",
        ] {
            trust_bundle(
                core_v1::ClusterTrustBundleProjection::of(&object(source)),
                "bundle",
                &mut errors,
            );
        }
        for rest in [
            "keyPath: k",
            "keyPath: k, maxExpirationSeconds: 3599",
            "maxExpirationSeconds: 7862401",
        ] {
            pod_certificate(
                core_v1::PodCertificateProjection::of(&object(&format!(
                    "{{signerName: a.b/c, keyType: ED25519, {rest}}}"
                ))),
                "own",
                &mut errors,
            );
        }

        expect![[r#"
            bundle: Required value: either name or signerName must be specified
            bundle.path: Invalid value: "/a": must be a relative path
            bundle.labelSelector: Invalid value: {}: labelSelector must be unset if name is specified
            own.maxExpirationSeconds: Invalid value: 3599: if provided, maxExpirationSeconds must be >= 3600
            own.maxExpirationSeconds: Invalid value: 7862401: if provided, maxExpirationSeconds must be <= 7862400
            own: Required value: specify at least one of credentialBundlePath, keyPath, and certificateChainPath"#]]
        .assert_eq(&lines(&errors));
    }
}
