//! Checks whether the node can run a pod that was bound to it.
//!
//! The scheduler's view may have been stale, or the pod may have been bound by hand. A pod that is
//! resized needs room again.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerPort, Node, Pod};
use kontiki_rules::affinity;
use kontiki_rules::sysctls::SAFE_SYSCTLS;

use super::allocation::Allocation;
use crate::spec::resources::{Allocatable, Amounts, pod_amounts};
use crate::spec::{ContainerKind, containers_of};

/// Resources requested by one or more pods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub cpu_milli: i64,
    pub memory_bytes: i64,
    pub pods: i64,
}

impl Usage {
    pub(crate) fn of(pod: &Pod) -> Self {
        let amounts = pod.spec.as_ref().map_or_else(Amounts::default, pod_amounts);
        let signed = |value: Option<u64>| i64::try_from(value.unwrap_or(0)).unwrap_or(i64::MAX);
        Self {
            cpu_milli: signed(amounts.cpu_request_milli),
            memory_bytes: signed(amounts.memory_request_bytes),
            pods: 1,
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            cpu_milli: self.cpu_milli.saturating_add(other.cpu_milli),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            pods: self.pods + other.pods,
        }
    }
}

/// What the node has granted to a pod.
#[derive(Debug, Clone, Default)]
pub(crate) struct Grant {
    pub usage: Usage,
    pub allocation: Allocation,
    /// The pod and the reason, while its resize waits for room.
    pub deferred: Option<(Arc<Pod>, String)>,
}

impl Grant {
    /// Grants what the pod asks for, if there is room beside what other pods have `used`. Returns
    /// the pod with what it has been granted.
    pub(crate) fn update(&mut self, pod: Arc<Pod>, used: Usage, node: &Allocatable) -> Arc<Pod> {
        let wanted = Allocation::of(&pod);
        let shortage = if wanted == self.allocation {
            None
        } else {
            shortage(Usage::of(&pod), used, node)
        };

        self.deferred = shortage.map(|(_, why)| (pod.clone(), why));
        if self.deferred.is_none() {
            self.allocation = wanted;
        }

        let granted = self.allocation.apply(pod);
        self.usage = Usage::of(&granted);
        granted
    }
}

/// Reason and message for a pod that is for another operating system.
pub(crate) fn other_os(pod: &Pod) -> Option<(&'static str, String)> {
    let os = &pod.spec.as_ref()?.os.as_ref()?.name;
    let message = "Pod was rejected: Failed to admit pod as the OS field doesn't match node OS";
    (os != "linux").then(|| ("PodOSNotSupported", message.to_owned()))
}

/// Reason and message for a pod that does not select this node.
pub(crate) fn other_node(pod: &Pod, node: &Node) -> Option<(&'static str, String)> {
    let message = "Pod was rejected: Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
    (!affinity::accepts(pod, node)).then(|| ("NodeAffinity", message.to_owned()))
}

/// Reason and message for a pod with a sysctl that is neither safe nor `allowed`. Patterns may end
/// in `*`.
pub(crate) fn forbidden_sysctl(pod: &Pod, allowed: &[String]) -> Option<(&'static str, String)> {
    let is_allowed = |name: &str| {
        // Names may have dots or slashes as separators.
        let name = name.replace('/', ".");
        let patterns = SAFE_SYSCTLS
            .iter()
            .map(|(safe, _)| *safe)
            .chain(allowed.iter().map(String::as_str));
        let mut dotted = patterns.map(|pattern| pattern.replace('/', "."));
        dotted.any(|pattern| {
            pattern
                .strip_suffix('*')
                .map_or(pattern == name, |prefix| name.starts_with(prefix))
        })
    };

    let sysctls = pod
        .spec
        .as_ref()?
        .security_context
        .as_ref()?
        .sysctls
        .as_ref()?;
    let name = &sysctls
        .iter()
        .find(|sysctl| !is_allowed(&sysctl.name))?
        .name;

    let message = format!(
        "Pod was rejected: forbidden sysctl: {name:?} not allowlisted by --allowed-unsafe-sysctls"
    );
    Some(("SysctlForbidden", message))
}

/// Reason and message for a pod that wants a `hostPort` of one of the `others`.
pub(crate) fn port_conflict(
    pod: &Pod,
    others: impl FnOnce() -> Vec<Pod>,
) -> Option<(&'static str, String)> {
    // Indexed, because a pod can list tens of thousands.
    let mut wanted: HashMap<_, HashSet<_>> = HashMap::new();
    for port in host_ports(pod) {
        wanted
            .entry((port.host_port, port.protocol.clone()))
            .or_default()
            .insert(host_ip(port));
    }
    // Most pods have none, which saves copying the other pods.
    if wanted.is_empty() {
        return None;
    }

    let collides = |taken: &&ContainerPort| {
        let ips = wanted.get(&(taken.host_port, taken.protocol.clone()));
        let ip = host_ip(taken);
        ips.is_some_and(|ips| ip.is_none() || ips.contains(&None) || ips.contains(&ip))
    };

    let port = others()
        .iter()
        .flat_map(host_ports)
        .find(collides)?
        .host_port?;
    Some((
        "NodePorts",
        format!("Pod was rejected: another pod has the hostPort {port}"),
    ))
}

/// `None` is every address of the node.
fn host_ip(port: &ContainerPort) -> Option<&str> {
    port.host_ip
        .as_deref()
        .filter(|ip| !matches!(*ip, "" | "0.0.0.0"))
}

/// The host ports of main containers and sidecars.
pub(crate) fn host_ports(pod: &Pod) -> Vec<&ContainerPort> {
    let containers = pod
        .spec
        .iter()
        .flat_map(containers_of)
        .filter(|(kind, _)| *kind != ContainerKind::Init);
    containers
        .flat_map(|(_, container)| container.ports.iter().flatten())
        .filter(|port| port.host_port > Some(0))
        .collect()
}

/// Reason and message of the rejection; `None` if the pod fits.
pub(crate) fn rejection(
    pod: Usage,
    used: Usage,
    node: &Allocatable,
) -> Option<(&'static str, String)> {
    shortage(pod, used, node).map(|(reason, why)| (reason, format!("Pod was rejected: {why}")))
}

fn shortage(pod: Usage, used: Usage, node: &Allocatable) -> Option<(&'static str, String)> {
    let checks = [
        ("OutOfpods", "pods", pod.pods, used.pods, node.pods),
        (
            "OutOfcpu",
            "cpu",
            pod.cpu_milli,
            used.cpu_milli,
            node.cpu_milli,
        ),
        (
            "OutOfmemory",
            "memory",
            pod.memory_bytes,
            used.memory_bytes,
            node.memory_bytes,
        ),
    ];

    // A pod that requests none of a resource fits even if that is overcommitted.
    let full = checks.into_iter().find(|(.., requested, used, capacity)| {
        *requested > 0 && requested.saturating_add(*used) > *capacity
    });
    full.map(|(reason, resource, requested, used, capacity)| {
        let why = format!(
            "Node didn't have enough resource: {resource}, requested: {requested}, used: {used}, capacity: {capacity}"
        );
        (reason, why)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_that_exceed_the_allocatable_resources_are_rejected() {
        let node = Allocatable {
            cpu_milli: 2000,
            memory_bytes: 100,
            pods: 2,
            ..Allocatable::default()
        };
        let pod = Usage {
            cpu_milli: 500,
            memory_bytes: 0,
            pods: 1,
        };
        assert_eq!(
            rejection(
                pod,
                Usage {
                    cpu_milli: 1500,
                    memory_bytes: 500,
                    pods: 1
                },
                &node
            ),
            None
        );
        let (reason, message) = rejection(
            pod,
            Usage {
                cpu_milli: 1501,
                memory_bytes: 0,
                pods: 1,
            },
            &node,
        )
        .unwrap();
        assert_eq!(reason, "OutOfcpu");
        assert_eq!(
            message,
            "Pod was rejected: Node didn't have enough resource: cpu, requested: 500, used: 1501, capacity: 2000"
        );
        assert_eq!(
            rejection(
                pod,
                Usage {
                    pods: 2,
                    ..Usage::default()
                },
                &node
            )
            .unwrap()
            .0,
            "OutOfpods"
        );
    }

    #[test]
    fn a_resize_waits_for_room() {
        let node = Allocatable {
            cpu_milli: 2000,
            memory_bytes: 1000,
            pods: 10,
            ..Allocatable::default()
        };
        let pod = |cpu: &str| -> Arc<Pod> {
            let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
            Arc::new(
                serde_json::from_value(json!({"metadata": {}, "spec": {"containers": containers}}))
                    .unwrap(),
            )
        };
        let used = |cpu_milli| Usage {
            cpu_milli,
            memory_bytes: 0,
            pods: 1,
        };
        let mut grant = Grant::default();
        assert_eq!(grant.update(pod("1"), used(1000), &node), pod("1"));
        // The pod keeps what it has.
        assert_eq!(grant.update(pod("1500m"), used(1000), &node), pod("1"));
        assert_eq!(grant.usage.cpu_milli, 1000);
        assert_eq!(
            grant.deferred.clone().unwrap().1,
            "Node didn't have enough resource: cpu, requested: 1500, used: 1000, capacity: 2000"
        );
        assert_eq!(grant.update(pod("1500m"), used(500), &node), pod("1500m"));
        assert!(grant.deferred.is_none() && grant.usage.cpu_milli == 1500);
    }
}
