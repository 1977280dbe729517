//! The API requests that pods and their volumes need, behind a trait that tests replace.

use async_trait::async_trait;
use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, PodCertificateRequestStatus};
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, PodCertificateProjection, Secret,
    Service,
};
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

/// The API requests of a pod worker.
#[async_trait]
pub trait PodApi: Send + Sync {
    async fn config_map(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<ConfigMap>, ApiFailure>;
    async fn secret(&self, namespace: &str, name: &str) -> Result<Option<Secret>, ApiFailure>;
    async fn claim(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<PersistentVolumeClaim>, ApiFailure>;
    async fn volume(&self, name: &str) -> Result<Option<PersistentVolume>, ApiFailure>;
    async fn resource_claim(
        &self,
        _namespace: &str,
        _name: &str,
    ) -> Result<Option<ResourceClaim>, ApiFailure> {
        Ok(None)
    }
    /// The handler of a RuntimeClass.
    async fn runtime_handler(&self, class: &str) -> Result<String, ApiFailure>;
    /// Whether the pod still exists and is not being deleted.
    async fn is_wanted(&self, pod: &Pod) -> Result<bool, ApiFailure>;
    /// Requests a token for the pod's service account, bound to the pod. Returns it with its
    /// expiry.
    async fn token(
        &self,
        pod: &Pod,
        audience: Option<&str>,
        expiration_s: i64,
    ) -> Result<(String, Option<Timestamp>), ApiFailure>;
    /// The ClusterTrustBundles that match a field selector.
    async fn trust_bundles(&self, _fields: &str) -> Result<Vec<ClusterTrustBundle>, ApiFailure> {
        Err(no_certificates())
    }
    /// Creates a PodCertificateRequest with an empty PKCS #10 request as `proof`. Returns its name.
    async fn request_certificate(
        &self,
        _pod: &Pod,
        _source: &PodCertificateProjection,
        _proof: Vec<u8>,
    ) -> Result<String, ApiFailure> {
        Err(no_certificates())
    }
    /// The status of such a request, after a short wait for its signer.
    async fn await_certificate(
        &self,
        _pod: &Pod,
        _name: &str,
    ) -> Result<PodCertificateRequestStatus, ApiFailure> {
        Err(no_certificates())
    }
    /// Applies `status` as a strategic merge patch, if the pod still has this uid.
    async fn patch_status(
        &self,
        namespace: &str,
        name: &str,
        uid: &str,
        status: &Value,
    ) -> Result<(), ApiFailure>;
    /// Deletes the object without a grace period, if the pod still has this uid.
    async fn delete(&self, namespace: &str, name: &str, uid: &str) -> Result<(), ApiFailure>;
    /// All Services of the cluster. Waits for the first complete list.
    async fn services(&self) -> Vec<std::sync::Arc<Service>>;
    /// Records an Event about the pod. Never blocks or fails.
    fn record(&self, pod: &Pod, note: super::recorder::Note);
}

/// API errors, by the reaction they need.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApiFailure {
    /// The object does not exist, or its name belongs to another one.
    #[error("{0}")]
    Gone(String),
    /// The server rejected the request. A retry would not help.
    #[error("{0}")]
    Refused(String),
    /// No server was able to respond. Worth a retry.
    #[error("{0}")]
    Unavailable(String),
}

fn no_certificates() -> ApiFailure {
    ApiFailure::Refused("this API has no certificates".to_owned())
}

/// Maps a client error to what a pod's worker can do about it.
pub(crate) fn failure(error: kube::Error) -> ApiFailure {
    match error {
        kube::Error::Api(status) => match status.code {
            404 | 410 => ApiFailure::Gone(status.message.clone()),
            400 | 403 | 405 | 413 | 415 | 422 => ApiFailure::Refused(status.message.clone()),
            _ => ApiFailure::Unavailable(status.message.clone()),
        },
        other => ApiFailure::Unavailable(other.to_string()),
    }
}
