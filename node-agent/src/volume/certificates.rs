//! The PEM files of `clusterTrustBundle` and `podCertificate` projections.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, PodCertificateRequestStatus};
use k8s_openapi::api::core::v1::{ClusterTrustBundleProjection, PodCertificateProjection};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use crate::network::policies::selector::Selector;

/// A signer's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Issued {
        chain: String,
        renew_at: Timestamp,
    },
    /// Denied or failed, and why.
    Refused(String),
}

/// The field selector for the bundles that a projection may contain.
pub(crate) fn candidates(source: &ClusterTrustBundleProjection) -> String {
    match &source.name {
        Some(name) => format!("metadata.name={name}"),
        None => format!(
            "spec.signerName={}",
            source.signer_name.as_deref().unwrap_or_default()
        ),
    }
}

/// The certificates of the selected bundles, each once. They are sorted, so that the file changes
/// only with them.
pub(crate) fn trust_anchors(
    source: &ClusterTrustBundleProjection,
    candidates: &[ClusterTrustBundle],
) -> Result<String, String> {
    // No selector matches nothing, but an empty one everything.
    let selector = source.label_selector.as_ref().map(Selector::new);
    let is_selected = |bundle: &&ClusterTrustBundle| {
        source.name.is_some()
            || selector
                .as_ref()
                .is_some_and(|selector| selector.matches(bundle.labels()))
    };
    let selected: Vec<_> = candidates.iter().filter(is_selected).collect();
    if selected.is_empty() && source.optional != Some(true) {
        return Err(match &source.name {
            Some(name) => format!("ClusterTrustBundle \"{name}\" not found"),
            None => "combination of signerName and labelSelector matched zero ClusterTrustBundles"
                .to_owned(),
        });
    }

    let anchors: BTreeSet<_> = selected
        .iter()
        .flat_map(|bundle| certificates(&bundle.spec.trust_bundle))
        .collect();
    Ok(anchors.into_iter().collect())
}

/// `None` while the request is pending.
pub(crate) fn verdict(status: &PodCertificateRequestStatus) -> Option<Verdict> {
    status
        .conditions
        .iter()
        .flatten()
        .find_map(|condition| match condition.type_.as_str() {
            "Issued" => Some(Verdict::Issued {
                chain: certificates(status.certificate_chain.as_deref()?).collect(),
                renew_at: status
                    .begin_refresh_at
                    .as_ref()
                    .or(status.not_after.as_ref())?
                    .0,
            }),
            "Denied" | "Failed" => Some(Verdict::Refused(format!(
                "{} ({:?}): {:?}",
                condition.type_, condition.reason, condition.message
            ))),
            _ => None,
        })
}

/// The contents of a projection's files, by path.
pub(crate) fn files(
    source: &PodCertificateProjection,
    key: &str,
    chain: &str,
) -> Vec<(String, String)> {
    let files = [
        (&source.credential_bundle_path, format!("{key}{chain}")),
        (&source.key_path, key.to_owned()),
        (&source.certificate_chain_path, chain.to_owned()),
    ];
    files
        .into_iter()
        .filter_map(|(path, text)| Some((path.clone().filter(|path| !path.is_empty())?, text)))
        .collect()
}

/// Each certificate of a PEM text, without the comments and headers that some parsers refuse.
fn certificates(pem: &str) -> impl Iterator<Item = String> {
    const BYTES_PER_LINE: usize = 48;
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .flatten()
        .map(|der| {
            let lines: String = der
                .chunks(BYTES_PER_LINE)
                .map(|bytes| STANDARD.encode(bytes) + "\n")
                .collect();
            format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
        })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pem(base64: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n")
    }

    fn anchors(source: Value) -> Result<String, String> {
        let bundle = |stage, text| json!({"metadata": {"labels": {"stage": stage}}, "spec": {"trustBundle": text}});
        let bundles = json!([
            bundle("live", pem("BBBB") + "a comment\n" + &pem("AAAA")),
            bundle("next", pem("AAAA"))
        ]);
        trust_anchors(
            &serde_json::from_value(source).unwrap(),
            &serde_json::from_value::<Vec<_>>(bundles).unwrap(),
        )
    }

    #[test]
    fn selected_bundles_are_joined_without_duplicates() {
        assert_eq!(
            anchors(json!({"labelSelector": {}})).unwrap(),
            pem("AAAA") + &pem("BBBB")
        );
        assert_eq!(
            anchors(json!({"labelSelector": {"matchLabels": {"stage": "next"}}})).unwrap(),
            pem("AAAA")
        );
    }

    #[test]
    fn no_bundle_is_an_error_unless_optional() {
        assert!(
            anchors(json!({"signerName": "a.io/b"}))
                .unwrap_err()
                .contains("matched zero")
        );
        assert_eq!(
            anchors(json!({"signerName": "a.io/b", "optional": true})).unwrap(),
            ""
        );
    }

    #[test]
    fn a_request_is_pending_until_its_signer_decides() {
        let status = |type_| {
            let condition = json!({"type": type_, "reason": "No", "message": "never", "lastTransitionTime": "1970-01-01T00:00:00Z"});
            let status = json!({"conditions": [condition], "certificateChain": pem("AAAA"), "beginRefreshAt": "1970-01-01T00:00:00Z"});
            verdict(&serde_json::from_value(status).unwrap())
        };

        assert_eq!(status("Seen"), None);
        assert_eq!(
            status("Denied"),
            Some(Verdict::Refused(r#"Denied ("No"): "never""#.to_owned()))
        );
        assert_eq!(
            status("Issued"),
            Some(Verdict::Issued {
                chain: pem("AAAA"),
                renew_at: Timestamp::UNIX_EPOCH
            })
        );
    }
}
