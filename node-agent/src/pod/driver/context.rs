//! Dependencies shared by the pod workers: API, image store and runtime, behind traits that tests replace.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, PodCertificateRequestStatus};
use k8s_openapi::api::core::v1::{
    ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, PodCertificateProjection, Secret, Service,
};
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use super::pod_table::PodTable;
use crate::agent::PodLimits;
use crate::device::Devices;
use crate::image::Images;
use crate::io::files::Files;
use crate::metrics::operation;
use crate::network::pod_rules::PodRules;
use crate::pod::downward_api::Facts;
use crate::pod::name_resolution::NodeNames;
use crate::pod::references::{Objects, References};
use crate::pod::resources::Allocatable;
use crate::runtime::plan::{CgroupLimits, ContainerKey, ContainerPlan, Sandbox, SandboxPlan, Started};
use crate::runtime::{CommandResult, Runtime, RuntimeError, StartError, User};
use crate::volume::csi::Csi;

pub struct Context {
    pub api: Arc<dyn PodApi>,
    pub images: Arc<dyn Images>,
    pub containers: Arc<dyn Containers>,
    pub csi: Csi,
    pub devices: Arc<Devices>,
    pub files: Files,
    pub names: NodeNames,
    pub host_ips: Vec<String>,
    pub allocatable: Allocatable,
    pub pod_limits: PodLimits,
    pub pod_table: Arc<PodTable>,
    pub pod_rules: PodRules,
}

impl Context {
    /// Downward API values that are not in the pod object yet.
    pub fn facts(&self, pod_ips: &[String]) -> Facts {
        Facts { host_ips: self.host_ips.clone(), pod_ips: pod_ips.to_vec(), allocatable: self.allocatable }
    }
    /// Fetches the ConfigMaps and Secrets; those that do not exist are left out.
    pub async fn fetch(&self, pod: &Pod, references: &References) -> Result<Objects, String> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let failed = |kind: &'static str, name: &str| {
            let name = name.to_owned();
            move |error: ApiFailure| format!("failed to get {kind} \"{name}\": {error}")
        };
        let mut objects = Objects::default();
        for name in &references.config_maps {
            if let Some(found) = self.api.config_map(namespace, name).await.map_err(failed("configmap", name))? {
                objects.config_maps.insert(name.clone(), found);
            }
        }
        for name in &references.secrets {
            if let Some(found) = self.api.secret(namespace, name).await.map_err(failed("secret", name))? {
                objects.secrets.insert(name.clone(), found);
            }
        }
        Ok(objects)
    }
}

/// The container runtime, implemented by [`Runtime`].
#[async_trait]
pub trait Containers: Send + Sync {
    /// The current period of the node's lease.
    fn lease_period(&self) -> u64;
    async fn create_sandbox(&self, plan: SandboxPlan) -> Result<Sandbox, RuntimeError>;
    async fn start(&self, pod_uid: &str, plan: ContainerPlan) -> Result<Started, StartError>;
    /// Sends the stop signal, and SIGKILL after `grace`. Returns immediately; the exit is reported as an event.
    async fn stop(&self, pod_uid: &str, container: &str, grace: std::time::Duration) -> Result<(), RuntimeError>;
    /// Changes the limits of a running pod, and of some of its containers, by id.
    async fn resize(
        &self,
        pod_uid: &str,
        limits: CgroupLimits,
        containers: Vec<(String, CgroupLimits)>,
    ) -> Result<(), RuntimeError>;
    /// Runs a command in a running container until it ends. Dropping the future kills it.
    async fn run(&self, pod_uid: &str, container: &str, argv: Vec<String>) -> Result<CommandResult, RuntimeError>;
    async fn remove_container(&self, container: &ContainerKey) -> Result<(), RuntimeError>;
    async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), RuntimeError>;
    async fn ack(&self, container: &ContainerKey) -> Result<(), RuntimeError>;
    /// Resolves `spec` (an image's `USER`, or a uid) with the image's own `/etc/passwd` and `/etc/group`. Blocks on
    /// disk I/O.
    fn user(&self, layers: &[PathBuf], spec: &str) -> Result<User, String>;
}

#[async_trait]
impl Containers for Runtime {
    fn lease_period(&self) -> u64 {
        Self::lease_period(self)
    }

    async fn create_sandbox(&self, plan: SandboxPlan) -> Result<Sandbox, RuntimeError> {
        operation("run_podsandbox", Self::create_sandbox(self, plan)).await
    }

    async fn start(&self, pod_uid: &str, plan: ContainerPlan) -> Result<Started, StartError> {
        operation("start_container", self.start_container(pod_uid, plan)).await
    }

    async fn stop(&self, pod_uid: &str, container: &str, grace: std::time::Duration) -> Result<(), RuntimeError> {
        operation("stop_container", Self::stop(self, pod_uid, container, grace)).await
    }

    async fn resize(
        &self,
        pod_uid: &str,
        limits: CgroupLimits,
        containers: Vec<(String, CgroupLimits)>,
    ) -> Result<(), RuntimeError> {
        operation("update_container", Self::resize(self, pod_uid, limits, containers)).await
    }

    async fn run(&self, pod_uid: &str, container: &str, argv: Vec<String>) -> Result<CommandResult, RuntimeError> {
        operation("exec_sync", Self::run(self, pod_uid, container, argv)).await
    }

    async fn remove_container(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        operation("remove_container", Self::remove_container(self, container)).await
    }

    async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), RuntimeError> {
        operation("remove_podsandbox", Self::remove_sandbox(self, pod_uid)).await
    }

    async fn ack(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        Self::ack(self, container).await
    }

    fn user(&self, layers: &[PathBuf], spec: &str) -> Result<User, String> {
        crate::runtime::lookup_user(layers, spec).map_err(|error| error.to_string())
    }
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

/// The API requests of a pod worker.
#[async_trait]
pub trait PodApi: Send + Sync {
    async fn config_map(&self, namespace: &str, name: &str) -> Result<Option<ConfigMap>, ApiFailure>;
    async fn secret(&self, namespace: &str, name: &str) -> Result<Option<Secret>, ApiFailure>;
    async fn claim(&self, namespace: &str, name: &str) -> Result<Option<PersistentVolumeClaim>, ApiFailure>;
    async fn volume(&self, name: &str) -> Result<Option<PersistentVolume>, ApiFailure>;
    /// The handler of a RuntimeClass.
    async fn runtime_handler(&self, class: &str) -> Result<String, ApiFailure>;
    /// Whether the pod still exists and is not being deleted.
    async fn is_wanted(&self, pod: &Pod) -> Result<bool, ApiFailure>;
    /// Requests a token for the pod's service account, bound to the pod. Returns it with its expiry.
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
    async fn await_certificate(&self, _pod: &Pod, _name: &str) -> Result<PodCertificateRequestStatus, ApiFailure> {
        Err(no_certificates())
    }
    /// Applies `status` as a strategic merge patch, if the pod still has this uid.
    async fn patch_status(&self, namespace: &str, name: &str, uid: &str, status: &Value) -> Result<(), ApiFailure>;
    /// Deletes the object without a grace period, if the pod still has this uid.
    async fn delete(&self, namespace: &str, name: &str, uid: &str) -> Result<(), ApiFailure>;
    /// All Services of the cluster. Waits for the first complete list.
    async fn services(&self) -> Vec<std::sync::Arc<Service>>;
    /// Records an Event about the pod. Never blocks or fails.
    fn record(&self, pod: &Pod, note: crate::pod::machine::Note);
}
