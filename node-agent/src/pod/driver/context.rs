//! Dependencies shared by the pod workers: API, image store and runtime, behind traits that tests
//! replace.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Pod, Service};

use super::pod_table::PodTable;
pub use crate::client::pod_api::{ApiFailure, PodApi};
use crate::config::PodLimits;
use crate::device::Devices;
use crate::image::Images;
use crate::io::files::Files;
use crate::metrics::operation;
use crate::network::pod_rules::PodRules;
use crate::network::services::objects::cluster_dns;
use crate::runtime::plan::{
    CgroupLimits, ContainerKey, ContainerPlan, Sandbox, SandboxPlan, Started,
};
use crate::runtime::{CommandResult, Runtime, RuntimeError, StartError, User};
use crate::spec::downward_api::Facts;
use crate::spec::name_resolution::NodeNames;
use crate::spec::references::{Objects, References};
use crate::spec::resources::Allocatable;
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
        Facts {
            host_ips: self.host_ips.clone(),
            pod_ips: pod_ips.to_vec(),
            allocatable: self.allocatable,
        }
    }

    /// Returns the addresses of cluster DNS. The address of its Service applies unless a program that
    /// embeds the agent has set [`AgentConfig::cluster_dns`](crate::config::AgentConfig::cluster_dns).
    pub(super) fn cluster_dns(&self, services: &[Arc<Service>]) -> Vec<String> {
        if !self.names.cluster_dns.is_empty() {
            return self.names.cluster_dns.clone();
        }

        let address = cluster_dns(services.iter().map(Arc::as_ref));
        address.into_iter().collect()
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
            if let Some(found) = self
                .api
                .config_map(namespace, name)
                .await
                .map_err(failed("configmap", name))?
            {
                objects.config_maps.insert(name.clone(), found);
            }
        }
        for name in &references.secrets {
            if let Some(found) = self
                .api
                .secret(namespace, name)
                .await
                .map_err(failed("secret", name))?
            {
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
    /// Whether CNI plugins connect the pods.
    fn uses_cni(&self) -> bool {
        false
    }
    async fn create_sandbox(&self, plan: SandboxPlan) -> Result<Sandbox, RuntimeError>;
    async fn start(&self, pod_uid: &str, plan: ContainerPlan) -> Result<Started, StartError>;
    /// Sends the stop signal, and SIGKILL after `grace`. Returns immediately; the exit is reported
    /// as an event.
    async fn stop(
        &self,
        pod_uid: &str,
        container: &str,
        grace: std::time::Duration,
    ) -> Result<(), RuntimeError>;
    /// Changes the limits of a running pod, and of some of its containers, by id.
    async fn resize(
        &self,
        pod_uid: &str,
        limits: CgroupLimits,
        containers: Vec<(String, CgroupLimits)>,
    ) -> Result<(), RuntimeError>;
    /// Runs a command in a running container until it ends. Dropping the future kills it.
    async fn run(
        &self,
        pod_uid: &str,
        container: &str,
        argv: Vec<String>,
    ) -> Result<CommandResult, RuntimeError>;
    async fn remove_container(&self, container: &ContainerKey) -> Result<(), RuntimeError>;
    async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), RuntimeError>;
    async fn ack(&self, container: &ContainerKey) -> Result<(), RuntimeError>;
    /// Resolves `spec` (an image's `USER`, or a uid) with the image's own `/etc/passwd` and
    /// `/etc/group`. Blocks on disk I/O.
    fn user(&self, layers: &[PathBuf], spec: &str) -> Result<User, String>;
}

#[async_trait]
impl Containers for Runtime {
    fn lease_period(&self) -> u64 {
        Self::lease_period(self)
    }

    fn uses_cni(&self) -> bool {
        Self::uses_cni(self)
    }

    async fn create_sandbox(&self, plan: SandboxPlan) -> Result<Sandbox, RuntimeError> {
        operation("run_podsandbox", Self::create_sandbox(self, plan)).await
    }

    async fn start(&self, pod_uid: &str, plan: ContainerPlan) -> Result<Started, StartError> {
        operation("start_container", self.start_container(pod_uid, plan)).await
    }

    async fn stop(
        &self,
        pod_uid: &str,
        container: &str,
        grace: std::time::Duration,
    ) -> Result<(), RuntimeError> {
        operation(
            "stop_container",
            Self::stop(self, pod_uid, container, grace),
        )
        .await
    }

    async fn resize(
        &self,
        pod_uid: &str,
        limits: CgroupLimits,
        containers: Vec<(String, CgroupLimits)>,
    ) -> Result<(), RuntimeError> {
        operation(
            "update_container",
            Self::resize(self, pod_uid, limits, containers),
        )
        .await
    }

    async fn run(
        &self,
        pod_uid: &str,
        container: &str,
        argv: Vec<String>,
    ) -> Result<CommandResult, RuntimeError> {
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
