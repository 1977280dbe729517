//! Pod lifecycle decisions as pure functions, without clock, disk or network.
//!
//! [`machine`] is the state machine of a pod. The other modules each implement one aspect of the pod API, such as
//! environment variables or security contexts.

pub mod machine;
pub(crate) mod status;
mod status_patch;

pub(crate) mod backoff;
pub(crate) mod restart;
mod termination;

pub(crate) mod admission;
mod allocation;
mod argv;
pub(crate) mod downward_api;
pub mod driver;
pub(crate) mod environment;
mod go_duration;
mod mirror;
pub mod name_resolution;
pub(crate) mod probe;
pub(crate) mod probe_url;
pub mod pull_secrets;
pub(crate) mod quantity;
pub(crate) mod references;
pub mod resources;
pub(crate) mod security;
pub mod timeline;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::ResourceExt as _;

/// `name_namespace(uid)`, as in a kubelet's messages.
pub fn full_name(pod: &Pod) -> String {
    format!("{}_{}({})", pod.name_any(), pod.namespace().unwrap_or_default(), pod.uid().unwrap_or_default())
}

/// # Panics
/// Without a spec, which the API requires of every pod.
pub fn spec_of(pod: &Pod) -> &PodSpec {
    pod.spec.as_ref().expect("invariant: a pod that is bound to a node has a spec")
}
