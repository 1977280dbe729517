//! The requests and limits that the node has granted to a pod and its containers. They differ from
//! the spec while a resize waits.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Allocation {
    /// `spec.resources`.
    pod: Option<ResourceRequirements>,
    /// The resources of each container, by name.
    containers: BTreeMap<String, ResourceRequirements>,
}

impl Allocation {
    /// What the pod asks for.
    pub(crate) fn of(pod: &Pod) -> Self {
        let spec = pod.spec.iter();
        let containers = spec.flat_map(|spec| {
            spec.init_containers
                .iter()
                .flatten()
                .chain(&spec.containers)
        });
        Self {
            pod: pod.spec.as_ref().and_then(|spec| spec.resources.clone()),
            containers: containers
                .map(|each| {
                    (
                        each.name.clone(),
                        each.resources.clone().unwrap_or_default(),
                    )
                })
                .collect(),
        }
    }

    /// What a previous agent has reported that the pod and its containers have.
    pub(crate) fn reported(pod: &Pod) -> Self {
        let mut allocation = Self::of(pod);
        let Some(status) = &pod.status else {
            return allocation;
        };

        for status in [&status.init_container_statuses, &status.container_statuses]
            .into_iter()
            .flatten()
            .flatten()
        {
            if let (Some(has), Some(resources)) = (
                &status.resources,
                allocation.containers.get_mut(&status.name),
            ) {
                resources.requests = has.requests.clone();
                resources.limits = has.limits.clone();
            }
        }

        if let (Some(has), Some(own)) = (&status.resources, &mut allocation.pod) {
            take_reported(&mut own.requests, has.requests.as_ref());
            take_reported(&mut own.limits, has.limits.as_ref());
        }
        allocation
    }

    /// The pod with these requests and limits.
    pub(crate) fn apply(&self, mut pod: Arc<Pod>) -> Arc<Pod> {
        // The usual case, which needs no copy of the pod.
        if *self == Self::of(&pod) {
            return pod;
        }

        if let Some(spec) = &mut Arc::make_mut(&mut pod).spec {
            spec.resources.clone_from(&self.pod);
            for container in spec
                .init_containers
                .iter_mut()
                .flatten()
                .chain(&mut spec.containers)
            {
                if let Some(resources) = self.containers.get(&container.name) {
                    container.resources = Some(resources.clone());
                }
            }
        }
        pod
    }
}

/// The status also has the containers' sums of what the pod does not name, which are left out.
fn take_reported(
    own: &mut Option<BTreeMap<String, Quantity>>,
    reported: Option<&BTreeMap<String, Quantity>>,
) {
    let Some(own) = own else { return };
    for name in ["cpu", "memory"] {
        if own.remove(name).is_some() {
            own.extend(
                reported
                    .and_then(|reported| reported.get(name))
                    .map(|amount| (name.to_owned(), amount.clone())),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_restarted_agent_finds_a_resize_of_the_whole_pod() {
        let spec = json!({"containers": [], "resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "3"}}});
        let status = json!({"resources": {"requests": {"cpu": "1", "memory": "1Mi"}}});
        let pod: Arc<Pod> =
            Arc::new(serde_json::from_value(json!({"spec": spec, "status": status})).unwrap());
        let granted = Allocation::reported(&pod).apply(pod.clone());
        assert_eq!(
            json!(granted)["spec"]["resources"],
            json!({"requests": {"cpu": "1"}, "limits": {}})
        );
    }
}
