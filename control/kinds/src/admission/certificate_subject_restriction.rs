//! CertificateSubjectRestriction: nobody becomes a cluster administrator by a client certificate.

use kontiki_schema::status::ApiError;
use kontiki_schema::typed::certificates_v1;
use serde_json::Value;

use super::{Attributes, Plugin, View};
use crate::catalog::certificates::certificate_signing_request::subject;

const SIGNER: &str = "kubernetes.io/kube-apiserver-client";

#[derive(Debug)]
pub struct CertificateSubjectRestriction;

impl Plugin for CertificateSubjectRestriction {
    fn name(&self) -> &'static str {
        "CertificateSubjectRestriction"
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        _view: &dyn View,
    ) -> Result<(), ApiError> {
        let request = certificates_v1::CertificateSigningRequest::of(object);
        let applies = write.creates("certificates.k8s.io", "certificatesigningrequests");
        if !applies || request.spec().signer_name() != SIGNER {
            return Ok(());
        }

        let subject = subject(request.spec().json());
        let subject =
            subject.map_err(|error| write.forbidden(&format!("failed to parse CSR: {error}")))?;

        if subject
            .organizations
            .iter()
            .any(|group| group == "system:masters")
        {
            return Err(write.forbidden(&format!(
                "use of {SIGNER} signer with system:masters group is not allowed"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::CertificateSubjectRestriction;
    use crate::admission::test_cluster::{Cluster, admitted};
    use crate::catalog::certificates::certificate_signing_request::tests::REQUEST;

    #[test]
    fn the_group_of_administrators_is_refused() {
        let request = |signer: &str| {
            let request = format!(
                "{{metadata: {{name: r}}, spec: {{signerName: {signer}, request: {REQUEST}}}}}"
            );
            admitted(
                &CertificateSubjectRestriction,
                &Cluster::default(),
                "certificatesigningrequests",
                &request,
            )
        };
        assert_eq!(
            request("kubernetes.io/kube-apiserver-client"),
            "403 certificatesigningrequests.certificates.k8s.io \"r\" is forbidden: use of kubernetes.io/kube-apiserver-client \
             signer with system:masters group is not allowed"
        );
        assert!(request("example.com/own").starts_with("metadata:"));
    }
}
