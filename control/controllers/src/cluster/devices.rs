//! How pods, ResourceClaims and ResourceSlices find each other.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, ResourceClaim, ResourceClaimConsumerReference, ResourceSlice,
};
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::pods;
use kontiki_informers::resource::Key;
use kontiki_rules::devices;

use super::Cluster;

pub(crate) const NO_EXECUTE: &str = "NoExecute";

pub(super) fn index_pod(pod: &Pod) -> impl Iterator<Item = Index> {
    let templates = devices::entries(pod)
        .filter_map(|entry| entry.resource_claim_template_name.as_ref())
        .map(|name| Index::ClaimTemplate(Key::new(pod.namespace(), name)));
    let claims = pods::node_name(pod)
        .into_iter()
        .flat_map(|_| claim_keys(pod));
    templates.chain(claims.map(Index::ResourceClaim))
}

pub(super) fn index_claim(claim: &ResourceClaim) -> Vec<Index> {
    allocated(claim)
        .iter()
        .map(pool_of)
        .chain([Index::owner(claim)])
        .collect()
}

pub(super) fn index_slice(slice: &ResourceSlice) -> Vec<Index> {
    let spec = &slice.spec;
    let mut indexes = vec![Index::Pool(spec.driver.clone(), spec.pool.name.clone())];

    let mut taints = spec
        .devices
        .iter()
        .flatten()
        .flat_map(|device| device.taints.iter().flatten());
    if taints.any(|taint| taint.effect == NO_EXECUTE) {
        indexes.push(Index::TaintedPool(
            spec.driver.clone(),
            spec.pool.name.clone(),
        ));
    }
    indexes
}

pub(crate) fn pool_of(device: &DeviceRequestAllocationResult) -> Index {
    Index::Pool(device.driver.clone(), device.pool.clone())
}

pub(crate) fn claim_keys(pod: &Pod) -> impl Iterator<Item = Key> {
    devices::claim_names(pod).map(|name| Key::new(pod.namespace(), name))
}

/// The pod's claims that are reserved for it.
pub(crate) fn claims_in_use<'a>(
    cluster: &'a Cluster,
    pod: &'a Pod,
) -> impl Iterator<Item = &'a Arc<ResourceClaim>> {
    claim_keys(pod)
        .filter_map(|key| cluster.resource_claims.get(&key))
        .filter(|claim| devices::is_reserved_for(claim, pod))
}

/// The pods on nodes that name the claim.
pub(crate) fn bound_pods<'a>(
    cluster: &'a Cluster,
    claim: &ResourceClaim,
) -> impl Iterator<Item = &'a Arc<Pod>> + use<'a> {
    cluster.pods.by(&Index::ResourceClaim(claim.key()))
}

pub(crate) fn allocated(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    let status = claim.status.as_ref();
    status
        .and_then(|it| it.allocation.as_ref()?.devices.as_ref()?.results.as_deref())
        .unwrap_or_default()
}

pub(crate) fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    let status = claim.status.as_ref();
    status
        .and_then(|it| it.reserved_for.as_deref())
        .unwrap_or_default()
}

/// Whether the pod has a device that is offered to more than one node.
pub(crate) fn has_remote_device(cluster: &Cluster, pod: &Pod) -> bool {
    let is_remote = |device: &DeviceRequestAllocationResult| {
        cluster
            .resource_slices
            .by(&pool_of(device))
            .filter(|slice| slice.spec.node_name.is_none())
            .flat_map(|slice| slice.spec.devices.iter().flatten())
            .any(|offered| offered.name == device.device && offered.node_name.is_none())
    };
    claims_in_use(cluster, pod).any(|claim| allocated(claim).iter().any(is_remote))
}
