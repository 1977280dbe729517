//! Chooses the pod to evict: first those that use more than they requested, then the least
//! important, then the one that exceeds its request by the most. The kubelet's order.

use std::cmp::Reverse;

use k8s_openapi::api::core::v1::Pod;

use super::threshold::Resource;
use super::{PodUse, is_critical_or_static, priority};
use crate::spec::resources::{ephemeral_storage, pod_amounts};
use crate::spec::spec_of;

/// The pod to evict so that the node regains the resource. `None` if every pod is critical.
pub(crate) fn choose<'a>(
    resource: Resource,
    pods: impl IntoIterator<Item = &'a (Pod, PodUse)>,
) -> Option<&'a (Pod, PodUse)> {
    let pods = pods.into_iter();
    let candidates = pods.filter(|(pod, _)| !is_critical_or_static(pod));
    candidates.min_by_key(|(pod, used)| rank(resource, pod, used))
}

/// What the pod uses beyond its request. Negative if it uses less.
pub(super) fn excess(resource: Resource, pod: &Pod, used: &PodUse) -> i128 {
    let disk = used.disk.unwrap_or_default();
    let (amount, requested) = match resource {
        Resource::Memory => (
            used.memory_bytes,
            pod_amounts(spec_of(pod)).memory_request_bytes.unwrap_or(0),
        ),
        Resource::Disk => (disk.bytes, ephemeral_storage(spec_of(pod)).request_bytes),
        // Pods cannot request these.
        Resource::Inodes => (disk.inodes, 0),
        Resource::Pids => (used.processes, 0),
    };
    i128::from(amount) - i128::from(requested)
}

/// The lowest goes first.
fn rank(resource: Resource, pod: &Pod, used: &PodUse) -> (bool, i32, Reverse<i128>) {
    let excess = excess(resource, pod, used);

    // Every pod has processes, so only its priority and their number count.
    let is_within_request = resource != Resource::Pids && excess <= 0;
    (is_within_request, priority(pod), Reverse(excess))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::eviction::DiskUse;

    /// A pod with a priority, which requests and uses this much of everything.
    fn pod(name: &str, priority: i32, requested: u64, used: u64) -> (Pod, PodUse) {
        let requests =
            json!({"memory": requested.to_string(), "ephemeral-storage": requested.to_string()});
        let containers = json!([{"name": "c", "resources": {"requests": requests}}]);
        let pod = json!({"metadata": {"name": name}, "spec": {"priority": priority, "containers": containers}});
        let disk = Some(DiskUse {
            bytes: used,
            inodes: used,
        });
        let used = PodUse {
            memory_bytes: used,
            processes: used,
            disk,
            ..PodUse::default()
        };
        (serde_json::from_value(pod).unwrap(), used)
    }

    /// The names in the order of eviction.
    fn order(resource: Resource, mut pods: Vec<(Pod, PodUse)>) -> String {
        let mut names = Vec::new();
        while let Some((pod, _)) = choose(resource, &pods) {
            let name = pod.metadata.name.clone();
            names.extend(name.clone());
            pods.retain(|(pod, _)| pod.metadata.name != name);
        }
        names.join(" ")
    }

    #[test]
    fn pods_go_in_the_kubelets_order() {
        let pods = || {
            vec![
                pod("critical", 2_000_000_000, 0, 500),
                pod("frugal", 0, 300, 200),
                pod("frugal-but-closer", 0, 300, 250),
                pod("important", 5, 10, 400),
                pod("over", 0, 100, 200),
                pod("far-over", 0, 10, 150),
            ]
        };
        let by_request = "far-over over important frugal-but-closer frugal";
        let cases = [
            (Resource::Memory, by_request),
            (Resource::Disk, by_request),
            (
                Resource::Inodes,
                "frugal-but-closer frugal over far-over important",
            ),
            (
                Resource::Pids,
                "frugal-but-closer frugal over far-over important",
            ),
        ];
        for (resource, expected) in cases {
            assert_eq!(order(resource, pods()), expected, "{resource:?}");
        }
    }
}
