//! Creates and removes the sandbox of a pod.

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use kontiki_rules::containers::host_ports;
use kontiki_rules::fencing;
use kube::ResourceExt as _;

use super::context::Context;
use super::handlers;
use crate::client::api_backoff::retry;
use crate::client::pod_api::ApiFailure;
use crate::io::{id_map, machine, spawn_blocking};
use crate::runtime::RuntimeError;
use crate::runtime::plan::{
    BANDWIDTH_ANNOTATIONS, CgroupLimits, Dns, NetworkMode, PortMapping, SandboxPlan, TmpfsPlan,
};
use crate::spec::{huge_pages, name_resolution, resources, spec_of};
use crate::volume::claim::ClaimError;
use crate::volume::disk::empty_dir_mode;

const STICKY: u32 = 0o1000;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SandboxError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error("{0}")]
    Rules(String),
    #[error("the pod is being replaced")]
    Replaced,
    #[error("cannot confirm the pod: {0}")]
    Confirm(ApiFailure),
    #[error("RuntimeClass {0:?}: {1}")]
    Class(String, ApiFailure),
    #[error("RuntimeClass {0:?}: {1} is not installed on this node; link its program into {dir}", dir = handlers::DIRECTORY)]
    NotInstalled(String, String),
}

/// Returns the pod's addresses.
pub(crate) async fn create(context: &Context, pod: &Arc<Pod>) -> Result<Vec<String>, SandboxError> {
    let oci_runtime = oci_runtime(context, pod).await?;
    let lease_period = lease_period(context, pod).await?;
    let mut plan = SandboxPlan {
        oci_runtime,
        lease_period,
        ..plan(context, pod)
    };
    plan.set_port_mappings(&port_mappings(pod));
    add_huge_pages(&mut plan, pod);
    if context.containers.uses_cni() && plan.network == NetworkMode::Pod {
        plan.set_pod_annotations(pod.annotations());
        plan.set_dns(dns(context, pod, &plan.namespace).await);
    }

    let addresses = context.containers.create_sandbox(plan).await?.ips();
    // A pod on the host network has the node's addresses, and no rules of its own.
    if addresses.is_empty() {
        return Ok(context.host_ips.clone());
    }

    // Before any container can send or receive a packet.
    let connecting = context.pod_rules.connect(pod.clone(), addresses.clone());
    if let Err(message) = connecting.await {
        remove(context, &pod.uid().unwrap_or_default()).await;
        return Err(SandboxError::Rules(message));
    }
    Ok(addresses.iter().map(ToString::to_string).collect())
}

pub(crate) async fn remove(context: &Context, uid: &str) {
    retry("remove the sandbox", || {
        context.containers.remove_sandbox(uid)
    })
    .await;
    context.pod_rules.disconnect(uid).await;
}

fn plan(context: &Context, pod: &Pod) -> SandboxPlan {
    let spec = spec_of(pod);
    let name = pod.name_any();
    let namespace = pod.namespace().unwrap_or_default();
    let group = super::volumes::fs_group(pod).map(|id| id_map::GROUPS.usable(id));

    let memory_volumes = spec.volumes.iter().flatten().filter_map(|volume| {
        let source = volume
            .empty_dir
            .as_ref()
            .filter(|source| source.medium.as_deref() == Some("Memory"))?;
        let size = resources::memory_volume_size(spec, source, &context.allocatable);
        Some((
            volume.name.clone(),
            TmpfsPlan {
                size,
                // As in a kubelet's, which keeps the default of tmpfs.
                mode: empty_dir_mode(group) | STICKY,
                group,
            },
        ))
    });
    let sysctls = spec
        .security_context
        .iter()
        .flat_map(|context| context.sysctls.iter().flatten());

    SandboxPlan {
        pod_uid: pod.uid().unwrap_or_default(),
        hostname: name_resolution::names(spec, &name, &namespace, &context.names).0,
        network: if spec.host_network == Some(true) {
            NetworkMode::Host
        } else {
            NetworkMode::Pod
        },
        host_ipc: spec.host_ipc == Some(true),
        share_pids: spec.share_process_namespace == Some(true),
        lease_period: None,
        fence_delay: fencing::delay(pod).unwrap_or_default(),
        oci_runtime: None,
        user_namespace: spec.host_users == Some(false),
        qos: resources::qos_class(spec),
        limits: CgroupLimits {
            pids: context.pod_limits.pids,
            ..resources::pod_limits(spec)
        },
        shm_size: crate::runtime::limits::SHM_SIZE_DEFAULT,
        tmpfs: memory_volumes.collect(),
        sysctls: sysctls
            .map(|sysctl| (sysctl.name.clone(), sysctl.value.clone()))
            .collect(),
        annotations: BANDWIDTH_ANNOTATIONS
            .iter()
            .filter_map(|(_, key)| pod.annotations().get_key_value(*key))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect(),
        namespace,
        name,
    }
}

fn add_huge_pages(plan: &mut SandboxPlan, pod: &Pod) {
    let spec = spec_of(pod);
    plan.set_huge_pages(&huge_pages::pod_limits(spec, &machine::HUGE_PAGE_POOLS));

    // A volume without a page size is reported as `FailedMount`.
    let volumes = spec.volumes.iter().flatten().filter_map(|volume| {
        let page_bytes = huge_pages::page_size(spec, huge_pages::medium(volume)?).ok()?;
        Some((volume.name.clone(), page_bytes))
    });
    let volumes: Vec<_> = volumes.collect();
    plan.set_huge_page_volumes(&volumes);

    let group = super::volumes::fs_group(pod);
    for (name, _) in volumes {
        let root = TmpfsPlan {
            size: None,
            mode: empty_dir_mode(group),
            group,
        };
        plan.tmpfs.insert(name, root);
    }
}

fn port_mappings(pod: &Pod) -> Vec<PortMapping> {
    let mapping = |port: &ContainerPort| PortMapping {
        host_port: port.host_port.unwrap_or_default(),
        container_port: port.container_port,
        protocol: port.protocol.as_deref().unwrap_or("TCP").to_lowercase(),
        host_ip: port.host_ip.clone().unwrap_or_default(),
    };
    host_ports(pod).map(mapping).collect()
}

/// What the pod's containers will find in `/etc/resolv.conf`.
async fn dns(context: &Context, pod: &Pod, namespace: &str) -> Dns {
    let cluster_dns = context.cluster_dns(&context.api.services().await);
    // The start of a container reports the warning.
    let (resolv_conf, _warning) =
        name_resolution::resolv_conf(spec_of(pod), namespace, &context.names, &cluster_dns);

    let resolver = name_resolution::parse(&resolv_conf);
    Dns {
        servers: resolver.nameservers,
        searches: resolver.searches,
        options: resolver.options,
    }
}

/// The current period of the node's lease, if the pod is fenced.
async fn lease_period(context: &Context, pod: &Pod) -> Result<Option<u64>, SandboxError> {
    // Ending a pod that cannot run elsewhere would gain nothing.
    if fencing::delay(pod).is_none() || super::volumes::has_local(context, pod).await? {
        return Ok(None);
    }

    // Read before the API is asked: if the pod is replaced after its answer, this period is over.
    let period = context.containers.lease_period();
    match context.api.is_wanted(pod).await {
        Ok(true) => Ok(Some(period)),
        Ok(false) => Err(SandboxError::Replaced),
        Err(error) => Err(SandboxError::Confirm(error)),
    }
}

/// The program that the pod's RuntimeClass names; `None` for the built-in runtime.
async fn oci_runtime(context: &Context, pod: &Pod) -> Result<Option<PathBuf>, SandboxError> {
    let Some(class) = spec_of(pod)
        .runtime_class_name
        .as_deref()
        .filter(|name| !name.is_empty())
    else {
        return Ok(None);
    };

    let handler = context
        .api
        .runtime_handler(class)
        .await
        .map_err(|error| SandboxError::Class(class.to_owned(), error))?;

    if handler == handlers::BUILT_IN {
        return Ok(None);
    }

    // No other runtime stands in: the pod may count on stronger isolation than it would get.
    let installed = spawn_blocking(handlers::installed).await;
    let program = installed.unwrap_or_default().remove(&handler);
    program
        .map(Some)
        .ok_or_else(|| SandboxError::NotInstalled(class.to_owned(), handler))
}
