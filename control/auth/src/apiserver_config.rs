//! What kube-apiserver's files for authentication and for authorization have in common.

use kontiki_encodings::invalid::Invalid;

const VERSIONS: [&str; 3] = [
    "apiserver.config.k8s.io/v1",
    "apiserver.config.k8s.io/v1beta1",
    "apiserver.config.k8s.io/v1alpha1",
];

/// Checks that a file is of the `expected` kind, in a version that we read.
pub(crate) fn check_type(api_version: &str, kind: &str, expected: &str) -> Result<(), Invalid> {
    if kind == expected && VERSIONS.contains(&api_version) {
        return Ok(());
    }

    Err(Invalid::new(format!(
        "{api_version} {kind} is not an {expected} of {}",
        VERSIONS[0]
    )))
}
