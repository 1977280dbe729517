//! Extended resources, such as `example.com/gpu`, that a DeviceClass provides on the nodes that have
//! no device plugin for them. The scheduler creates one claim for all those of a pod.

use k8s_openapi::api::core::v1::{
    Container, ContainerExtendedResourceRequest, Pod, PodExtendedResourceClaimStatus,
};
use k8s_openapi::api::resource::v1::{
    DeviceClaim, DeviceClass, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kontiki_informers::object::{Object, controller_reference};
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::devices::{EXTENDED_RESOURCE_ANNOTATION, FINALIZER, class_for_resource};

use super::capacity;
use super::inventory::Inventory;
use super::requests::{Alternative, Request};
use crate::resources::Resources;

/// So much of a pod's name is in that of its claim.
const NAME_PREFIX_LENGTH: usize = 200;
/// And so much of its uid.
const NAME_SUFFIX_LENGTH: usize = 8;

/// What a pod needs of one resource.
#[derive(Debug)]
pub(super) struct Extended<'a> {
    pub resource: String,
    pub requests: Vec<Request<'a>>,
    pub mappings: Vec<ContainerExtendedResourceRequest>,
}

/// What one container needs of it.
#[derive(Clone)]
struct Need<'a> {
    container: &'a str,
    request: String,
    count: usize,
    /// An init container that is no sidecar.
    is_transient: bool,
}

/// The name is no random one, so that a second attempt finds the claim of the first.
pub(crate) fn claim_key(pod: &Pod) -> Key {
    let name: String = pod.name().chars().take(NAME_PREFIX_LENGTH).collect();
    let name = name.trim_end_matches('.');
    let uid: String = pod.uid().chars().take(NAME_SUFFIX_LENGTH).collect();
    Key::new(pod.namespace(), format!("{name}-extended-resources-{uid}"))
}

pub(crate) fn status(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

/// Those of the `amounts` that a class provides.
pub(crate) fn provided<'r, 'a>(
    amounts: &'r Resources,
    inventory: &'a Inventory,
) -> impl Iterator<Item = (&'r str, &'a DeviceClass)> {
    (amounts.iter().filter(|(name, _)| name.contains('/'))).filter_map(|(name, _)| {
        let classes = inventory.classes.iter().map(AsRef::as_ref);
        Some((name, class_for_resource(classes, name)?))
    })
}

impl<'a> Extended<'a> {
    /// An init container borrows the devices of the containers that start after it. All of them
    /// share one more request for what that leaves open.
    pub(super) fn of(pod: &Pod, resource: &str, class: &'a DeviceClass) -> Self {
        let needs = needs(pod, resource);
        let mut requests: Vec<Need<'_>> = needs
            .iter()
            .filter(|need| !need.is_transient)
            .cloned()
            .collect();
        let mut uses: Vec<(&str, Option<&str>)> = Vec::new();
        let mut rest: Option<Need<'_>> = None;

        for (position, need) in needs.iter().enumerate() {
            let mut missing = need.count;
            for lender in needs[position..].iter().filter(|later| !later.is_transient) {
                if missing == 0 {
                    break;
                }
                uses.push((need.container, Some(&lender.request)));
                missing = missing.saturating_sub(lender.count);
            }

            if missing > 0 {
                uses.push((need.container, None));
            }
            if missing > rest.as_ref().map_or(0, |rest| rest.count) {
                rest = Some(Need {
                    count: missing,
                    ..need.clone()
                });
            }
        }

        let shared = rest.as_ref().map_or("", |rest| &rest.request);
        let mapping =
            |(container, request): (&str, Option<&str>)| ContainerExtendedResourceRequest {
                container_name: container.to_owned(),
                request_name: request.unwrap_or(shared).to_owned(),
                resource_name: resource.to_owned(),
            };
        let mappings = uses.into_iter().map(mapping).collect();

        requests.extend(rest);
        let request = |need: Need<'_>| Request {
            claim: claim_key(pod),
            name: need.request.clone(),
            constraints: &[],
            alternatives: vec![Alternative::new(need.request, class, &[], Some(need.count))],
        };
        Self {
            resource: resource.to_owned(),
            requests: requests.into_iter().map(request).collect(),
            mappings,
        }
    }
}

fn needs<'a>(pod: &'a Pod, resource: &str) -> Vec<Need<'a>> {
    let Some(spec) = &pod.spec else {
        return Vec::new();
    };
    let inits = spec.init_containers.as_deref().unwrap_or_default();

    let need = |(position, container): (usize, &'a Container)| {
        let requests = container.resources.as_ref()?.requests.as_ref()?;
        let index = requests.keys().position(|name| name == resource)?;
        let count = capacity::parse(&requests[resource]).units();

        (count > 0).then(|| Need {
            container: &container.name,
            request: format!("container-{position}-request-{index}"),
            count: count as usize,
            is_transient: position < inits.len()
                && container.restart_policy.as_deref() != Some("Always"),
        })
    };
    inits
        .iter()
        .chain(&spec.containers)
        .enumerate()
        .filter_map(need)
        .collect()
}

/// The claim to create.
pub(super) fn claim(pod: &Pod, requests: &[&Request<'_>]) -> ResourceClaim {
    let request = |one: &Alternative<'_>| DeviceRequest {
        name: one.name.clone(),
        exactly: Some(ExactDeviceRequest {
            device_class_name: one.class.name().to_owned(),
            count: one.count.map(|count| count as i64),
            ..ExactDeviceRequest::default()
        }),
        first_available: None,
    };
    let devices = DeviceClaim {
        requests: Some(
            requests
                .iter()
                .flat_map(|one| &one.alternatives)
                .map(request)
                .collect(),
        ),
        ..DeviceClaim::default()
    };
    let owner = OwnerReference {
        block_owner_deletion: None,
        ..controller_reference(&Resource::POD, pod)
    };

    ResourceClaim {
        metadata: ObjectMeta {
            name: Some(claim_key(pod).name),
            namespace: pod.metadata.namespace.clone(),
            annotations: Some([(EXTENDED_RESOURCE_ANNOTATION.into(), "true".into())].into()),
            finalizers: Some(vec![FINALIZER.into()]),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(ResourceClaimSpec {
            devices: Some(devices),
        }),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_informers::codec::Codec;
    use serde_json::json;

    use super::*;

    #[test]
    fn init_containers_borrow_the_devices_of_later_containers_only() {
        let container = |name, count| json!({"name": name, "resources": {"requests": {"cpu": "1", "x.example/gpu": count}}});
        let mut sidecar = container("sidecar", "1");
        sidecar["restartPolicy"] = "Always".into();
        let inits = [container("early", "4"), sidecar, container("late", "4")];
        let spec = json!({"initContainers": inits, "containers": [container("main", "2")]});
        let class = DeviceClass::default();

        let extended = Extended::of(
            &Pod::from_value(&json!({"spec": spec})).unwrap(),
            "x.example/gpu",
            &class,
        );
        let described = extended.requests.iter().map(|request| {
            let users = extended
                .mappings
                .iter()
                .filter(|one| one.request_name == request.name);
            let users: Vec<&str> = users.map(|one| one.container_name.as_str()).collect();
            format!(
                "{}: {} for {}",
                request.name,
                request.alternatives[0].count.unwrap(),
                users.join(" ")
            )
        });
        assert_eq!(
            described.collect::<Vec<_>>(),
            [
                "container-1-request-1: 1 for early sidecar",
                "container-3-request-1: 2 for early late main",
                "container-2-request-1: 2 for early late",
            ]
        );
    }
}
