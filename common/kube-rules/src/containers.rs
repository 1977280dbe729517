//! Which containers run for as long as their pod, and which ports of the node they take.
//!
//! The scheduler reserves host ports, the agent admits and routes them, and controllers keep
//! Services away from them. All of them must count the same ports.

use k8s_openapi::api::core::v1::{Container, ContainerPort, Pod};

use crate::keywords::{Keyword, RestartPolicy};

/// Whether an init container keeps running beside the main containers.
pub fn is_sidecar(init_container: &Container) -> bool {
    RestartPolicy::Always.is(&init_container.restart_policy)
}

/// Returns the main containers, followed by the sidecars.
pub fn long_running(pod: &Pod) -> impl Iterator<Item = &Container> {
    main_containers(pod).chain(sidecars(pod))
}

/// Returns the ports that have a `hostPort`, in the order in which their containers start.
///
/// An ordinary init container exits before the pod runs, so Kubernetes ignores its ports.
pub fn host_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    sidecars(pod)
        .chain(main_containers(pod))
        .flat_map(|container| container.ports.iter().flatten())
        .filter(|port| port.host_port.is_some_and(|number| number > 0))
}

fn main_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| &spec.containers)
}

fn sidecars(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec
        .iter()
        .flat_map(|spec| spec.init_containers.iter().flatten())
        .filter(|container| is_sidecar(container))
}
