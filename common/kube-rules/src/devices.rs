//! Dynamic resource allocation: which claims a pod uses, and which taints a device has.

use std::cmp::Reverse;

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceTaint, DeviceTaintRule, DeviceToleration, ResourceClaim,
};

use crate::keywords::{Keyword, TolerationOperator};

/// On a claim from before the scheduler allocates it, until the controller has deallocated it.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// `"true"` on the claim that the scheduler creates for a pod's extended resources.
pub const EXTENDED_RESOURCE_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
/// This prefix and the name of any DeviceClass form an extended resource that the class provides.
pub const CLASS_RESOURCE_PREFIX: &str = "deviceclass.resource.kubernetes.io/";

/// What an entry of a pod's `spec.resourceClaims` refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimName<'a> {
    /// A claim that other pods may use too.
    Shared(&'a str),
    /// A claim from a template. It counts only if [`is_owned_by`] the pod.
    Generated(&'a str),
    /// The controller has yet to create it.
    Pending,
    /// The pod's status says that it needs none.
    Unneeded,
}

/// Resolves one entry of the pod's `spec.resourceClaims`.
pub fn claim_name<'a>(pod: &'a Pod, entry: &'a PodResourceClaim) -> ClaimName<'a> {
    if let Some(name) = &entry.resource_claim_name {
        return ClaimName::Shared(name);
    }

    let statuses = pod
        .status
        .as_ref()
        .and_then(|status| status.resource_claim_statuses.as_deref())
        .unwrap_or_default();
    // The controller sorts them, which keeps a pod with thousands from taking quadratic time.
    let status = match statuses.binary_search_by_key(&&entry.name, |status| &status.name) {
        Ok(position) => statuses.get(position),
        Err(_) => statuses.iter().find(|status| status.name == entry.name),
    };

    match status {
        Some(status) => status
            .resource_claim_name
            .as_deref()
            .map_or(ClaimName::Unneeded, ClaimName::Generated),
        None => ClaimName::Pending,
    }
}

/// The pod's `spec.resourceClaims`.
pub fn entries(pod: &Pod) -> impl Iterator<Item = &PodResourceClaim> {
    pod.spec
        .iter()
        .flat_map(|spec| spec.resource_claims.iter().flatten())
}

/// The names of all claims that the pod has so far, with that for its extended resources.
pub fn claim_names(pod: &Pod) -> impl Iterator<Item = &str> {
    let listed = entries(pod).filter_map(|entry| match claim_name(pod, entry) {
        ClaimName::Shared(name) | ClaimName::Generated(name) => Some(name),
        ClaimName::Pending | ClaimName::Unneeded => None,
    });
    let extended = pod
        .status
        .iter()
        .flat_map(|status| &status.extended_resource_claim_status);

    listed.chain(extended.map(|status| status.resource_claim_name.as_str()))
}

/// Whether the pod is the claim's controller.
pub fn is_owned_by(claim: &ResourceClaim, pod: &Pod) -> bool {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    owners.any(|owner| {
        owner.controller == Some(true) && Some(&owner.uid) == pod.metadata.uid.as_ref()
    })
}

/// Whether the pod may use the claim's devices.
pub fn is_reserved_for(claim: &ResourceClaim, pod: &Pod) -> bool {
    let mut consumers = claim
        .status
        .iter()
        .flat_map(|s| s.reserved_for.iter().flatten());
    consumers.any(|consumer| Some(&consumer.uid) == pod.metadata.uid.as_ref())
}

/// The class that provides an extended resource: of several, the newest, then the first by name.
pub fn class_for_resource<'a>(
    mut classes: impl Iterator<Item = &'a DeviceClass>,
    resource: &str,
) -> Option<&'a DeviceClass> {
    if let Some(name) = resource.strip_prefix(CLASS_RESOURCE_PREFIX) {
        return classes.find(|class| class.metadata.name.as_deref() == Some(name));
    }

    classes
        .filter(|class| {
            class
                .spec
                .iter()
                .any(|spec| spec.extended_resource_name.as_deref() == Some(resource))
        })
        .max_by_key(|class| {
            (
                &class.metadata.creation_timestamp,
                Reverse(&class.metadata.name),
            )
        })
}

/// Whether the toleration matches the taint.
pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let allows = |field: &Option<String>, value: &str| {
        field
            .as_deref()
            .is_none_or(|field| field.is_empty() || field == value)
    };
    let allows_value = match toleration.operator.as_deref().unwrap_or_default() {
        "" | "Equal" => {
            toleration.value.as_deref().unwrap_or_default()
                == taint.value.as_deref().unwrap_or_default()
        }
        operator => TolerationOperator::Exists.is(operator),
    };

    allows_value && allows(&toleration.effect, &taint.effect) && allows(&toleration.key, &taint.key)
}

/// Whether the rule taints this device. A rule without a selector taints none.
pub fn rule_selects(rule: &DeviceTaintRule, driver: &str, pool: &str, device: &str) -> bool {
    let allows = |field: &Option<String>, value: &str| field.as_deref().is_none_or(|f| f == value);

    rule.spec.device_selector.as_ref().is_some_and(|selector| {
        allows(&selector.driver, driver)
            && allows(&selector.pool, pool)
            && allows(&selector.device, device)
    })
}
