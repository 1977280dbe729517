//! The kubelet's pod resources API `v1`: which container holds which devices.
//!
//! Exporters label a GPU's metrics with it. No CPUs or memory are pinned, so none are listed.

use std::sync::Arc;

use futures::future::ready;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use prost::Message;
use tonic::Status;

use super::Devices;
use super::claims::{Claims, Granted};
use super::inventory::Inventory;
use super::messages::CdiDevice;
use crate::io::grpc_server::{self, Call, Reply, unary};
use crate::spec::{ContainerKind, containers_of, is_terminal, spec_of};

#[derive(Clone, PartialEq, Message)]
struct ListResponse {
    #[prost(message, repeated, tag = "1")]
    pods: Vec<PodResources>,
}

#[derive(Clone, PartialEq, Message)]
struct GetRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    namespace: String,
}

#[derive(Clone, PartialEq, Message)]
struct GetResponse {
    #[prost(message, optional, tag = "1")]
    pod: Option<PodResources>,
}

#[derive(Clone, PartialEq, Message)]
struct AllocatableResponse {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<ContainerDevices>,
}

#[derive(Clone, PartialEq, Message)]
struct PodResources {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    namespace: String,
    #[prost(message, repeated, tag = "3")]
    containers: Vec<ContainerResources>,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerResources {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    devices: Vec<ContainerDevices>,
    #[prost(message, repeated, tag = "5")]
    claims: Vec<DynamicResource>,
}

#[derive(Clone, PartialEq, Message)]
struct DynamicResource {
    #[prost(string, tag = "2")]
    claim_name: String,
    #[prost(string, tag = "3")]
    claim_namespace: String,
    #[prost(message, repeated, tag = "4")]
    devices: Vec<ClaimResource>,
}

#[derive(Clone, PartialEq, Message)]
struct ClaimResource {
    #[prost(message, repeated, tag = "1")]
    cdi_devices: Vec<CdiDevice>,
    #[prost(string, tag = "2")]
    driver: String,
    #[prost(string, tag = "3")]
    pool: String,
    #[prost(string, tag = "4")]
    name: String,
    #[prost(string, optional, tag = "5")]
    share_id: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerDevices {
    #[prost(string, tag = "1")]
    resource_name: String,
    #[prost(string, repeated, tag = "2")]
    device_ids: Vec<String>,
}

impl Devices {
    /// Serves `pod-resources/kubelet.sock`. `pods` returns those of the node. Returns only if that
    /// is impossible.
    pub(crate) async fn serve_pod_resources(
        self: &Arc<Self>,
        pods: impl Fn() -> Vec<Pod> + Clone + Send + 'static,
    ) {
        let dir = self.sockets_dir.with_file_name("pod-resources");
        let devices = self.clone();
        let route = move |call| {
            let inventory = devices.inventory.borrow();
            let active = pods().into_iter().filter(|pod| !is_terminal(pod));
            let pods = active
                .map(|pod| resources_of(&pod, &inventory, &devices.claims))
                .collect();
            route(call, pods, allocatable(&inventory))
        };

        if let Err(error) = grpc_server::serve(&dir, route).await {
            tracing::warn!(directory = %dir.display(), %error, "cannot serve the pod resources API");
        }
    }
}

async fn route(call: Call, pods: Vec<PodResources>, devices: Vec<ContainerDevices>) -> Reply {
    match call.uri().path().strip_prefix("/v1.PodResourcesLister/") {
        Some("List") => unary(call, |()| ready(Ok(ListResponse { pods: pods.clone() }))).await,
        Some("Get") => unary(call, |request| ready(get(&pods, request))).await,
        Some("GetAllocatableResources") => {
            unary(call, |()| {
                ready(Ok(AllocatableResponse {
                    devices: devices.clone(),
                }))
            })
            .await
        }
        _ => grpc_server::unimplemented(&call),
    }
}

fn get(
    pods: &[PodResources],
    GetRequest { name, namespace }: GetRequest,
) -> Result<GetResponse, Status> {
    let found = pods
        .iter()
        .find(|pod| pod.name == name && pod.namespace == namespace);
    match found.cloned() {
        None => Err(Status::unknown(format!(
            "pod {name} in namespace {namespace} not found"
        ))),
        pod => Ok(GetResponse { pod }),
    }
}

/// Leaves out init containers, whose devices later containers reuse.
fn resources_of(pod: &Pod, inventory: &Inventory, claims: &Claims) -> PodResources {
    let uid = pod.uid().unwrap_or_default();
    let held_by = |container: &str| {
        let held = inventory.resources.iter().filter_map(|(name, resource)| {
            let assignment = resource.holders.get(&uid)?.get(container)?;
            Some(entries(name, assignment.ids.iter()))
        });
        held.flatten().collect()
    };

    let containers = containers_of(spec_of(pod))
        .filter(|(kind, _)| matches!(kind, ContainerKind::Sidecar | ContainerKind::Main))
        .map(|(_, container)| ContainerResources {
            name: container.name.clone(),
            devices: held_by(&container.name),
            claims: claims
                .granted(pod, container)
                .into_iter()
                .map(|granted| dynamic_resource(pod, granted))
                .collect(),
        });
    PodResources {
        name: pod.name_any(),
        namespace: pod.namespace().unwrap_or_default(),
        containers: containers.collect(),
    }
}

fn dynamic_resource(pod: &Pod, granted: Granted) -> DynamicResource {
    let devices = granted
        .devices
        .into_iter()
        .map(|(driver, device)| ClaimResource {
            cdi_devices: device
                .cdi_ids
                .into_iter()
                .map(|name| CdiDevice { name })
                .collect(),
            driver,
            pool: device.pool,
            name: device.name,
            share_id: device.share_id,
        });

    DynamicResource {
        claim_name: granted.claim_name,
        claim_namespace: pod.namespace().unwrap_or_default(),
        devices: devices.collect(),
    }
}

/// The healthy devices, whether free or not.
fn allocatable(inventory: &Inventory) -> Vec<ContainerDevices> {
    let resources = inventory.resources.iter();
    resources
        .flat_map(|(name, resource)| entries(name, resource.healthy()))
        .collect()
}

/// One for each device, as from a kubelet.
fn entries<'a>(
    resource: &str,
    ids: impl Iterator<Item = &'a String>,
) -> impl Iterator<Item = ContainerDevices> {
    ids.map(move |id| ContainerDevices {
        resource_name: resource.to_owned(),
        device_ids: vec![id.clone()],
    })
}
