//! The Kubernetes user of a client certificate, for API servers and node agents alike.

use crate::x509::{Certificate, Subject};

/// How the name of each of the cluster's own authorities starts.
pub const CLUSTER_CA_NAME: &str = "kontiki-ca";

/// Common names of API servers' client certificates: the first of Kontiki and kubeadm, the second
/// of k3s.
const API_SERVERS: [&str; 2] = ["kube-apiserver-kubelet-client", "system:kube-apiserver"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The common name.
    pub name: String,
    /// The organizations.
    pub groups: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoUser {
    #[error("the certificate has no common name")]
    Unnamed,
    #[error("the certificate's subject hides a name from the approver of an older release")]
    Forged,
}

impl User {
    /// # Errors
    /// If the certificate logs nobody in.
    pub fn of(certificate: &Certificate<'_>) -> Result<Self, NoUser> {
        let subject = &certificate.subject;
        let is_ours = certificate
            .issuer
            .common_name()
            .starts_with(CLUSTER_CA_NAME);
        if is_ours && is_forged(subject) {
            return Err(NoUser::Forged);
        }
        if subject.common_name().is_empty() {
            return Err(NoUser::Unnamed);
        }

        Ok(Self {
            name: subject.common_name().to_owned(),
            groups: subject.organizations().map(str::to_owned).collect(),
        })
    }
}

/// Whether node agents let this user do anything, without asking an API server.
pub fn is_api_server(name: &str) -> bool {
    API_SERVERS.contains(&name)
}

/// Up to release 0.3.0, the signer copied a request's subject, while its guards saw only the first
/// common name and no Teletex or BMP string. Such certificates are valid for a year. Now that we
/// read all of them, those that got around a guard would gain what they hide.
fn is_forged(subject: &Subject) -> bool {
    let names: Vec<_> = subject.common_name_attributes().collect();
    let groups: Vec<_> = subject.organization_attributes().collect();
    let hides_something = names.len() > 1 || names.iter().chain(&groups).any(|it| it.is_transcoded);

    // A node's was signed without anybody looking at it.
    let is_of_node = names.iter().any(|it| it.value.starts_with("system:node:"));
    let hides_masters = groups
        .iter()
        .any(|it| it.is_transcoded && it.value == "system:masters");

    hides_masters || (hides_something && (is_of_node || is_api_server(subject.common_name())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::x509::test_subject;

    fn forged(attributes: &[&str]) -> bool {
        is_forged(&test_subject(attributes).unwrap())
    }

    #[test]
    fn subjects_that_got_around_a_guard_are_forged() {
        let node = ["O=system:nodes", "CN=system:node:a"];
        for hidden in ["O:teletex=system:masters", "O:bmp=dev", "CN=ann"] {
            assert!(forged(&[node[0], node[1], hidden]), "{hidden}");
        }
        assert!(forged(&["CN=ann", "O:bmp=system:masters"]));
        assert!(forged(&["CN=ann", "CN=kube-apiserver-kubelet-client"]));
    }

    #[test]
    fn honest_subjects_are_not() {
        assert!(!forged(&["O=system:nodes", "CN=system:node:a"]));
        assert!(!forged(&["CN=Users", "CN=ann", "O:teletex=dev_ops"]));
        assert!(!forged(&["O=system:masters", "CN=Users", "CN=ann"]));
        assert!(!forged(&["CN=kube-apiserver-kubelet-client"]));
    }
}
