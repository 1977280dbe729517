//! What a pod's spec asks for, as pure functions: environment, resources, security context and
//! names.
//!
//! Volumes, devices, eviction and the pod's life cycle all read specs through this module.
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodSpec, PodStatus};
use kontiki_rules::containers::is_sidecar;
use kube::ResourceExt as _;

pub(crate) mod apparmor;
pub(crate) mod downward_api;
pub(crate) mod environment;
pub(crate) mod huge_pages;
pub mod name_resolution;
pub(crate) mod quantity;
pub(crate) mod references;
pub mod resources;
pub(crate) mod security;

/// `name_namespace(uid)`, as in a kubelet's messages.
pub fn full_name(pod: &Pod) -> String {
    format!(
        "{}_{}({})",
        pod.name_any(),
        pod.namespace().unwrap_or_default(),
        pod.uid().unwrap_or_default()
    )
}

/// # Panics
/// Without a spec, which the API requires of every pod.
pub fn spec_of(pod: &Pod) -> &PodSpec {
    pod.spec
        .as_ref()
        .expect("invariant: a pod that is bound to a node has a spec")
}

/// Whether the pod's reported phase is final.
pub(crate) fn is_terminal(pod: &Pod) -> bool {
    let status = pod.status.as_ref();
    let phase = status.and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Determines start order and restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerKind {
    /// Must succeed before the next container starts.
    Init,
    /// An init container with `restartPolicy: Always`. Keeps running, and is ignored when the pod
    /// completes.
    Sidecar,
    Main,
    /// Added to a running pod for debugging. The pod does not depend on it.
    Ephemeral,
}

impl ContainerKind {
    /// Whether the pod waits for the container before it completes.
    pub fn is_work(self) -> bool {
        matches!(self, Self::Init | Self::Main)
    }
}

/// The containers that a pod starts with and their kinds, in the order of their start.
pub fn containers_of(spec: &PodSpec) -> impl Iterator<Item = (ContainerKind, &Container)> {
    let init = spec.init_containers.iter().flatten().map(|container| {
        let kind = if is_sidecar(container) {
            ContainerKind::Sidecar
        } else {
            ContainerKind::Init
        };
        (kind, container)
    });
    init.chain(
        spec.containers
            .iter()
            .map(|container| (ContainerKind::Main, container)),
    )
}

/// The statuses of all containers, whatever their kind.
pub(crate) fn all_containers(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let lists = [
        &status.init_container_statuses,
        &status.container_statuses,
        &status.ephemeral_container_statuses,
    ];
    lists.into_iter().flatten().flatten()
}

/// The absolute form of a path in a spec or an image. A relative one counts from the container's
/// root, and `..` is resolved by name, as runc does with a mount's destination.
pub(crate) fn container_path(text: &str) -> PathBuf {
    let mut path = PathBuf::from("/");
    for component in Path::new(text).components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => _ = path.pop(),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    path
}

/// Why a container has not started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartFailure {
    /// The pod's configuration is invalid or refers to missing objects. Retried.
    Config(String),
    /// The node failed to create the container. Retried.
    Create(String),
    /// The command could not be executed. Counts as an exit with code 128.
    Command {
        container_id: String,
        message: String,
    },
    /// The pod cannot have its devices. It fails.
    Rejected {
        reason: &'static str,
        message: String,
    },
}
