//! The requests and limits that the node has granted to a pod and its containers. They differ from
//! the spec while a resize waits.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::spec::all_containers;

type ResourceList = BTreeMap<String, Quantity>;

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
    pub(crate) fn actuated(pod: &Pod) -> Self {
        let mut allocation = Self::of(pod);
        let Some(status) = &pod.status else {
            return allocation;
        };

        for status in all_containers(status) {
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

    /// What a previous agent has reported as granted. During a resize, the pod still lacks it.
    pub(crate) fn granted(pod: &Pod) -> Self {
        let wanted = Self::of(pod);
        let mut allocation = Self::actuated(pod);
        let Some(status) = &pod.status else {
            return allocation;
        };

        for status in all_containers(status) {
            if let Some(requests) = &status.allocated_resources
                && let Some(resources) = allocation.containers.get_mut(&status.name)
            {
                complete_resize(resources, requests, &wanted.containers[&status.name]);
            }
        }

        if let Some(total) = &status.allocated_resources
            && let (Some(resources), Some(wanted)) = (&mut allocation.pod, &wanted.pod)
        {
            let mut requests = wanted.requests.clone();
            take_reported(&mut requests, Some(total));
            if let Some(requests) = requests {
                complete_resize(resources, &requests, wanted);
            }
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

/// Gives `resources` the `granted` requests, and the limits that belong to those.
fn complete_resize(
    resources: &mut ResourceRequirements,
    granted: &ResourceList,
    wanted: &ResourceRequirements,
) {
    if resources.requests.as_ref() == Some(granted) {
        return;
    }
    if wanted.requests.as_ref() == Some(granted) {
        return resources.clone_from(wanted);
    }

    // The spec has changed again, and no status shows granted limits. Those that equal their
    // requests follow them, which keeps a pod Guaranteed.
    let before = resources.requests.replace(granted.clone());
    let before = before.unwrap_or_default();
    for (name, limit) in resources.limits.iter_mut().flatten() {
        if let Some(request) = granted.get(name)
            && before.get(name) == Some(limit)
        {
            limit.clone_from(request);
        }
    }
}

/// The status also has the containers' sums of what the pod does not name, which are left out.
fn take_reported(own: &mut Option<ResourceList>, reported: Option<&ResourceList>) {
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
        let granted = Allocation::granted(&pod).apply(pod.clone());
        assert_eq!(
            json!(granted)["spec"]["resources"],
            json!({"requests": {"cpu": "1"}, "limits": {}})
        );
    }

    #[test]
    fn a_restarted_agent_finds_the_grant_of_an_unfinished_resize() {
        let cores = |(request, limit): (u8, u8)| json!({"requests": {"cpu": request.to_string()}, "limits": {"cpu": limit.to_string()}});
        // Each pair is a request and a limit. The status has only the request of the grant.
        let cases = [
            ("in progress", (1, 2), (3, 4), (3, 4)),
            ("deferred", (1, 2), (1, 2), (3, 4)),
            ("both, of a Guaranteed pod", (1, 1), (2, 2), (3, 3)),
            ("both, of a Burstable pod", (1, 5), (2, 5), (3, 6)),
            ("a shrink that is taken back", (3, 3), (1, 1), (3, 3)),
        ];

        for (case, actuated, granted, wanted) in cases {
            let status = json!({
                "name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                "resources": cores(actuated), "allocatedResources": cores(granted)["requests"],
            });
            let of_container = json!({
                "spec": {"containers": [{"name": "c", "resources": cores(wanted)}]},
                "status": {"containerStatuses": [status]},
            });
            let of_pod = json!({
                "spec": {"containers": [], "resources": cores(wanted)},
                "status": status,
            });

            let found = |pod| Allocation::granted(&serde_json::from_value(pod).unwrap());
            let container = json!(found(of_container).containers["c"]);
            assert_eq!(container, cores(granted), "{case}");
            assert_eq!(json!(found(of_pod).pod), cores(granted), "{case}");
        }
    }
}
