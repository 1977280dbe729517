//! Reads the status of a ResourceClaim.

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceRequestAllocationResult, ResourceClaim, ResourceClaimConsumerReference,
};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object::{Object, seconds_after};
use kontiki_rules::affinity;
use kontiki_rules::keywords::{ConditionStatus, Keyword};

use crate::limits;

/// Whether the binding conditions of a claim's devices are met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    Pending { until: Timestamp },
    Failed(String),
}

pub(crate) fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

pub(crate) fn consumers(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    claim
        .status
        .as_ref()
        .and_then(|status| status.reserved_for.as_deref())
        .unwrap_or_default()
}

pub(crate) fn results(allocation: &AllocationResult) -> &[DeviceRequestAllocationResult] {
    allocation
        .devices
        .as_ref()
        .and_then(|devices| devices.results.as_deref())
        .unwrap_or_default()
}

/// Whether the claim has devices that the node can reach.
pub(crate) fn is_available_on(claim: &ResourceClaim, node: &Node) -> bool {
    allocation(claim).is_some_and(|allocation| {
        allocation
            .node_selector
            .as_ref()
            .is_none_or(|nodes| affinity::satisfies(nodes, node))
    })
}

pub(crate) fn readiness(claim: &ResourceClaim, now: Timestamp) -> Readiness {
    let Some(allocation) = allocation(claim) else {
        return Readiness::Ready;
    };
    let name = claim.name();

    let mut is_ready = true;
    for result in results(allocation) {
        let statuses = claim
            .status
            .iter()
            .flat_map(|status| status.devices.iter().flatten());
        let met = statuses
            .filter(|status| {
                (&status.driver, &status.pool, &status.device)
                    == (&result.driver, &result.pool, &result.device)
            })
            .flat_map(|status| status.conditions.iter().flatten())
            .filter(|condition| ConditionStatus::True.is(&condition.status));
        let find = |type_: &String| met.clone().find(|condition| condition.type_ == *type_);

        if let Some(failure) = result
            .binding_failure_conditions
            .iter()
            .flatten()
            .find_map(find)
        {
            return Readiness::Failed(format!(
                "device binding failed: claim={name}, reason={}, message={:?}",
                failure.reason, failure.message
            ));
        }
        is_ready &= result
            .binding_conditions
            .iter()
            .flatten()
            .all(|type_| find(type_).is_some());
    }

    let allocated_at = allocation
        .allocation_timestamp
        .as_ref()
        .map_or(now, |time| time.0);
    let until = seconds_after(allocated_at, limits::DEVICE_BINDING_TIMEOUT_S);
    if is_ready {
        Readiness::Ready
    } else if now < until {
        Readiness::Pending { until }
    } else {
        Readiness::Failed(format!("device binding timeout: claim={name}"))
    }
}
