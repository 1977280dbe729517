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
use kontiki_rules::containers::is_sidecar;
use kontiki_rules::devices::{EXTENDED_RESOURCE_ANNOTATION, FINALIZER, class_for_resource};

use super::capacity;
use super::inventory::Inventory;
use super::requests::{Alternative, Request};
use crate::resources::Resources;

/// A claim's name has at most this many characters of its pod's name.
const NAME_PREFIX_LENGTH: usize = 200;
/// A claim's name ends with this many characters of its pod's uid.
const NAME_SUFFIX_LENGTH: usize = 8;

/// What a pod needs of one resource.
#[derive(Debug)]
pub(super) struct Extended<'a> {
    pub resource: String,
    pub requests: Vec<Request<'a>>,
    pub mappings: Vec<ContainerExtendedResourceRequest>,
}

/// What one container needs of one resource.
#[derive(Clone)]
struct Need<'a> {
    container: &'a str,
    request_name: String,
    count: usize,
    /// Whether the container is an init container and no sidecar.
    is_transient: bool,
}

/// The request from which a container gets devices.
enum Source<'a> {
    /// The request of a container that keeps running, which may be the container itself.
    Lender(&'a Need<'a>),
    /// The request that all init containers share for what they cannot borrow.
    Shared,
}

/// Names the pod's claim. The name is not random, so a second attempt finds the claim of the first.
pub(crate) fn claim_key(pod: &Pod) -> Key {
    let name: String = pod.name().chars().take(NAME_PREFIX_LENGTH).collect();
    let name = name.trim_end_matches('.');
    let uid: String = pod.uid().chars().take(NAME_SUFFIX_LENGTH).collect();
    Key::new(pod.namespace(), format!("{name}-extended-resources-{uid}"))
}

pub(crate) fn status(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

/// Returns each resource in `amounts` that a class provides, with that class.
pub(crate) fn provided<'r, 'a>(
    amounts: &'r Resources,
    inventory: &'a Inventory,
) -> impl Iterator<Item = (&'r str, &'a DeviceClass)> {
    amounts
        .iter()
        .filter(|(name, _)| name.contains('/'))
        .filter_map(|(name, _)| {
            let classes = inventory.classes.iter().map(AsRef::as_ref);
            Some((name, class_for_resource(classes, name)?))
        })
}

impl<'a> Extended<'a> {
    /// Plans the requests for one resource.
    ///
    /// An init container borrows the devices of the containers that start after it. The init
    /// containers share one more request for the devices that they cannot borrow.
    pub(super) fn of(pod: &Pod, resource: &str, class: &'a DeviceClass) -> Self {
        let needs = needs(pod, resource);
        let mut sources: Vec<(&str, Source<'_>)> = Vec::new();
        let mut shared: Option<Need<'_>> = None;

        for (position, need) in needs.iter().enumerate() {
            let mut missing = need.count;
            for lender in needs[position..].iter().filter(|later| !later.is_transient) {
                if missing == 0 {
                    break;
                }
                sources.push((need.container, Source::Lender(lender)));
                missing = missing.saturating_sub(lender.count);
            }

            if missing > 0 {
                sources.push((need.container, Source::Shared));
            }
            // Init containers run one at a time, so the largest shortfall covers them all.
            if missing > shared.as_ref().map_or(0, |shared| shared.count) {
                shared = Some(Need {
                    count: missing,
                    ..need.clone()
                });
            }
        }

        let mapping = |(container, source): (&str, Source<'_>)| {
            let provider = match source {
                Source::Lender(lender) => lender,
                Source::Shared => shared.as_ref().expect("a shortfall has a shared request"),
            };
            ContainerExtendedResourceRequest {
                container_name: container.to_owned(),
                request_name: provider.request_name.clone(),
                resource_name: resource.to_owned(),
            }
        };
        let requested = needs
            .iter()
            .filter(|need| !need.is_transient)
            .chain(&shared);

        Self {
            resource: resource.to_owned(),
            requests: requested.map(|need| need.to_request(pod, class)).collect(),
            mappings: sources.into_iter().map(mapping).collect(),
        }
    }
}

impl Need<'_> {
    fn to_request<'a>(&self, pod: &Pod, class: &'a DeviceClass) -> Request<'a> {
        let name = &self.request_name;
        Request {
            claim: claim_key(pod),
            name: name.clone(),
            constraints: &[],
            alternatives: vec![Alternative::new(name.clone(), class, &[], Some(self.count))],
        }
    }
}

/// Returns the needs of the pod's containers, in the order in which the containers start.
fn needs<'a>(pod: &'a Pod, resource: &str) -> Vec<Need<'a>> {
    let Some(spec) = &pod.spec else {
        return Vec::new();
    };
    let inits = spec.init_containers.as_deref().unwrap_or_default();

    let need = |(position, container): (usize, &'a Container)| {
        let amounts = container.resources.as_ref()?.requests.as_ref()?;
        let index = amounts.keys().position(|name| name == resource)?;
        let count = capacity::parse(&amounts[resource]).units();

        (count > 0).then(|| Need {
            container: &container.name,
            request_name: format!("container-{position}-request-{index}"),
            count: count as usize,
            is_transient: position < inits.len() && !is_sidecar(container),
        })
    };
    inits
        .iter()
        .chain(&spec.containers)
        .enumerate()
        .filter_map(need)
        .collect()
}

/// Makes the claim that the scheduler creates for the pod.
pub(super) fn claim(pod: &Pod, requests: &[&Request<'_>]) -> ResourceClaim {
    let device_request = |alternative: &Alternative<'_>| DeviceRequest {
        name: alternative.name.clone(),
        exactly: Some(ExactDeviceRequest {
            device_class_name: alternative.class.name().to_owned(),
            count: alternative.count.map(|count| count as i64),
            ..ExactDeviceRequest::default()
        }),
        first_available: None,
    };
    let alternatives = requests.iter().flat_map(|request| &request.alternatives);
    let devices = DeviceClaim {
        requests: Some(alternatives.map(device_request).collect()),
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
        let pod = Pod::from_value(&json!({"spec": spec})).unwrap();
        let class = DeviceClass::default();

        let extended = Extended::of(&pod, "x.example/gpu", &class);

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
