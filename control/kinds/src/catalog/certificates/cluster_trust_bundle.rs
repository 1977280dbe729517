//! ClusterTrustBundle: certificates of authorities that pods can mount.

use std::borrow::Cow;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::certificates_v1;
use kontiki_tls::x509::{Certificate, pem};
use serde_json::{Value, json};

use crate::catalog::json_fields::or_none;
use crate::catalog::{Column, Strategy, checks, name_cell, published};

const BUNDLE_SIZE_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct ClusterTrustBundle;

impl Strategy for ClusterTrustBundle {
    fn has_generation(&self) -> bool {
        false
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    /// `validate` checks names, as they depend on the signer.
    fn validate_name(&self, _name: &str) -> Option<String> {
        None
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let cluster_trust_bundle = certificates_v1::ClusterTrustBundle::of(object);
        let mut errors = Vec::new();
        let signer = cluster_trust_bundle.spec().signer_name();
        let name = cluster_trust_bundle.metadata().name();
        if !name.is_empty()
            && let Some(why) = name_error(name, signer)
        {
            errors.push(FieldError::invalid("metadata.name", &json!(name), &why));
        }
        if !signer.is_empty() {
            super::signer_name(signer, "spec.signerName", &mut errors);
        }

        let bundle = cluster_trust_bundle.spec().trust_bundle();
        if bundle.len() > BUNDLE_SIZE_MAX {
            errors.push(FieldError::too_long("spec.trustBundle", BUNDLE_SIZE_MAX));
        } else {
            let invalid = |why: String| {
                FieldError::invalid("spec.trustBundle", &json!("<value omitted>"), &why)
            };
            errors.extend(bundle_errors(bundle).into_iter().map(invalid));
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["spec.signerName"])
    }

    fn columns(&self) -> &[Column] {
        published("ClusterTrustBundle")
    }

    fn cells(&self, object: &Value, _now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            or_none(
                certificates_v1::ClusterTrustBundle::of(object)
                    .spec()
                    .signer_name(),
            )
            .into(),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        vec![(
            "spec.signerName".into(),
            certificates_v1::ClusterTrustBundle::of(object)
                .spec()
                .signer_name()
                .to_owned(),
        )]
    }
}

fn name_error(name: &str, signer: &str) -> Option<String> {
    if signer.is_empty() {
        let detail = "ClusterTrustBundle without signer name must not have \":\" in its name";
        return if name.contains(':') {
            Some(detail.to_owned())
        } else {
            names::dns1123_subdomain(name)
        };
    }

    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&prefix) {
        Some(rest) => names::dns1123_subdomain(rest),
        None => Some(format!(
            "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
        )),
    }
}

fn bundle_errors(bundle: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let mut seen = Vec::new();
    for (index, block) in pem::blocks(bundle.as_bytes()).into_iter().enumerate() {
        // A pod's reader might take it for a trust anchor.
        let Ok(block) = block else {
            errors.push(format!("entry {index} is no valid PEM block"));
            continue;
        };

        if block.label != "CERTIFICATE" {
            errors.push(format!("entry {index} has bad block type: {}", block.label));
            continue;
        }

        match Certificate::parse(&block.der).and_then(|it| it.is_ca()) {
            Err(_) => errors.push(format!("entry {index} does not parse as X.509")),
            Ok(false) => {
                errors.push(format!("entry {index} does not have the CA bit set"));
            }
            Ok(true) => match seen.iter().position(|other| *other == block.der) {
                Some(first) => errors.push(format!(
                    "duplicate trust anchor (indices [{first} {index}])"
                )),
                None => seen.push(block.der.clone()),
            },
        }
    }

    if errors.is_empty() && seen.is_empty() {
        errors.push("at least one trust anchor must be provided".to_owned());
    }
    errors
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::name_error;
    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn the_name_starts_with_the_signer() {
        assert_eq!(name_error("a", ""), None);
        assert_eq!(name_error("a.b:c:v1", "a.b/c"), None);
        assert!(name_error("a:b", "").is_some() && name_error("v1", "a.b/c").is_some());
    }

    #[test]
    fn a_block_that_cannot_be_read_is_not_skipped() {
        let with_header = "-----BEGIN CERTIFICATE-----\nA: b\n\nYQ==\n-----END CERTIFICATE-----\n";
        assert_eq!(
            super::bundle_errors(with_header),
            ["entry 0 is no valid PEM block"]
        );
    }

    #[test]
    fn a_bundle_has_certificates() {
        expect![[r#"spec.trustBundle: Invalid value: "<value omitted>": at least one trust anchor must be provided"#]]
            .assert_eq(&invalid(kind("certificates.k8s.io", "clustertrustbundles"), "{metadata: {name: a}, spec: {}}"));
    }
}
