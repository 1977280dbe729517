//! Gets a pod's certificate from its signer, through a PodCertificateRequest, and renews it.
//!
//! The key never leaves the node. A restarted agent has forgotten it and asks anew; the pod keeps
//! its files meanwhile.

#![allow(clippy::disallowed_methods)]

use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection};
use k8s_openapi::jiff::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};

use super::SetUpError;
use crate::client::outage::warn_unless_outage;
use crate::client::pod_api::{ApiFailure, PodApi};
use crate::volume::certificates::{self, Verdict};

/// The state of one projection.
#[derive(Clone, Default)]
pub(super) struct Credential {
    current: Option<Issued>,
    pending: Option<OpenRequest>,
    /// As with a kubelet, a refusal is final.
    refusal: Option<String>,
}

#[derive(Clone)]
struct Issued {
    /// The contents of the files, by path.
    files: Vec<(String, String)>,
    renew_at: Timestamp,
}

#[derive(Clone)]
struct OpenRequest {
    name: String,
    /// The private key, as PEM.
    key: String,
}

struct Generated {
    /// The private key, as PEM.
    key: String,
    /// An empty signing request as DER, which proves the possession of the key.
    proof: Vec<u8>,
}

/// Hides the private keys.
impl std::fmt::Debug for Credential {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Credential").finish_non_exhaustive()
    }
}

impl Credential {
    /// The files by path. If a renewal fails, they stay as they are.
    pub(super) async fn files(
        &mut self,
        api: &dyn PodApi,
        pod: &Pod,
        source: &PodCertificateProjection,
    ) -> Result<Vec<(String, String)>, SetUpError> {
        let is_due = self
            .current
            .as_ref()
            .is_none_or(|issued| issued.renew_at <= Timestamp::now());
        if is_due && let Err(error) = self.renew(api, pod, source).await {
            if self.current.is_none() {
                return Err(error);
            }
            warn_unless_outage!(
                pod = pod.metadata.name,
                error = error.to_string(),
                "cannot renew the pod's certificate"
            );
        }

        let files = self.current.as_ref().map(|issued| issued.files.clone());
        Ok(files.unwrap_or_default())
    }

    async fn renew(
        &mut self,
        api: &dyn PodApi,
        pod: &Pod,
        source: &PodCertificateProjection,
    ) -> Result<(), SetUpError> {
        if let Some(refusal) = &self.refusal {
            return Err(SetUpError::Unavailable(refusal.clone()));
        }

        let OpenRequest { name, key } = match self.pending.clone() {
            Some(pending) => pending,
            None => {
                let Generated { key, proof } = generate(&source.key_type)?;
                let name = api.request_certificate(pod, source, proof).await;
                let name = name.map_err(SetUpError::RequestCertificate)?;
                self.pending.insert(OpenRequest { name, key }).clone()
            }
        };

        let status = api.await_certificate(pod, &name).await;
        // The next attempt makes a new request. After other errors it waits for this one again.
        if matches!(status, Err(ApiFailure::Gone(_))) {
            self.pending = None;
        }
        let status = status.map_err(|error| SetUpError::AwaitCertificate(name.clone(), error))?;

        match certificates::verdict(&status) {
            Some(Verdict::Issued { chain, renew_at }) => {
                let files = certificates::files(source, &key, &chain);
                *self = Self {
                    current: Some(Issued { files, renew_at }),
                    ..Self::default()
                };
                Ok(())
            }
            Some(Verdict::Refused(why)) => {
                let refusal = format!("PodCertificateRequest {name}: {why}");
                self.refusal = Some(refusal.clone());
                Err(SetUpError::Unavailable(refusal))
            }
            None => Err(SetUpError::Unanswered(source.signer_name.clone(), name)),
        }
    }
}

fn generate(key_type: &str) -> Result<Generated, SetUpError> {
    let algorithm = match key_type {
        "ECDSAP256" => &rcgen::PKCS_ECDSA_P256_SHA256,
        "ECDSAP384" => &rcgen::PKCS_ECDSA_P384_SHA384,
        "ED25519" => &rcgen::PKCS_ED25519,
        other => return Err(SetUpError::KeyType(other.to_owned())),
    };

    let key = KeyPair::generate_for(algorithm)?;
    let mut params = CertificateParams::default();
    // rcgen's default subject is not empty.
    params.distinguished_name = DistinguishedName::new();
    Ok(Generated {
        key: key.serialize_pem(),
        proof: params.serialize_request(&key)?.der().to_vec(),
    })
}
