//! Pod lifecycle decisions as pure functions, without clock, disk or network.
//!
//! [`machine`] is the state machine of a pod. The other modules each implement one aspect of the pod API, such as
//! environment variables or security contexts.

pub mod machine;
pub mod status;

pub mod backoff;
pub mod restart;
pub mod termination;

pub mod admission;
pub mod allocation;
pub mod argv;
pub mod downward_api;
pub mod driver;
pub mod environment;
pub mod go_duration;
pub mod mirror;
pub mod name_resolution;
pub mod probe;
pub mod pull_secrets;
pub mod quantity;
pub mod references;
pub mod resources;
pub mod security;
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
