//! The requests and limits that the node has granted to the containers of a pod. They differ from the spec while a resize
//! waits.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};

/// By name of the container.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Allocation(BTreeMap<String, ResourceRequirements>);

impl Allocation {
    /// What the pod asks for.
    pub(crate) fn of(pod: &Pod) -> Self {
        let spec = pod.spec.iter();
        let containers = spec.flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers));
        Self(containers.map(|each| (each.name.clone(), each.resources.clone().unwrap_or_default())).collect())
    }

    /// What a previous agent has reported that the containers have.
    pub(crate) fn reported(pod: &Pod) -> Self {
        let mut allocation = Self::of(pod);
        let status = pod.status.iter();
        let statuses = status.flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
        for status in statuses.flatten().flatten() {
            if let (Some(has), Some(resources)) = (&status.resources, allocation.0.get_mut(&status.name)) {
                (resources.requests, resources.limits) = (has.requests.clone(), has.limits.clone());
            }
        }
        allocation
    }

    /// The pod with these requests and limits.
    pub(crate) fn apply(&self, mut pod: Arc<Pod>) -> Arc<Pod> {
        if *self == Self::of(&pod) {
            return pod;
        }
        let spec = Arc::make_mut(&mut pod).spec.iter_mut();
        let containers = spec.flat_map(|spec| spec.init_containers.iter_mut().flatten().chain(&mut spec.containers));
        let granted = |container: &mut Container| {
            if let Some(resources) = self.0.get(&container.name) {
                container.resources = Some(resources.clone());
            }
        };
        containers.for_each(granted);
        pod
    }
}
