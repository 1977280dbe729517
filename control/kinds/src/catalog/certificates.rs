//! Kinds of `certificates.k8s.io`.

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use serde_json::json;

pub mod certificate_signing_request;
pub(crate) mod cluster_trust_bundle;
pub(crate) mod pod_certificate_request;

/// The name of a signer: a domain and a path, such as `kubernetes.io/kubelet-serving`.
pub(crate) fn signer_name(name: &str, path: &str, errors: &mut Vec<FieldError>) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    let Some((domain, rest)) = name.split_once('/').filter(|(_, rest)| !rest.contains('/')) else {
        let detail =
            "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        errors.push(FieldError::invalid(path, &json!(name), detail));
        return;
    };

    let first_invalid = |text: &str, rule: fn(&str) -> Option<String>| {
        let mut labels = text
            .split('.')
            .filter_map(|label| Some((label.to_owned(), rule(label)?)));
        labels
            .next()
            .map(|(label, why)| format!("validating label {label:?}: {why}"))
    };
    if let Some(why) = first_invalid(domain, names::dns1123_label) {
        errors.push(FieldError::invalid(path, &json!(domain), &why));
    }
    if !domain.contains('.') {
        let detail = "should be a domain with at least two segments separated by dots";
        errors.push(FieldError::invalid(path, &json!(domain), detail));
    }
    if let Some(why) = first_invalid(rest, names::dns1123_subdomain) {
        errors.push(FieldError::invalid(path, &json!(rest), &why));
    }
}
