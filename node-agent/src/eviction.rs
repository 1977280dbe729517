//! Decides when the node runs short of a resource, and which pod must go.
//!
//! [`threshold`] compares what is left with the settings, [`pressure`] turns shortages into the
//! Node's conditions, [`ranking`] chooses a pod, [`payer`] weighs pods against local volumes, and
//! [`storage`] finds pods that exceed their own limits. These are pure: [`crate::node::eviction`]
//! measures and acts.

pub mod images;
pub(crate) mod message;
pub(crate) mod payer;
pub(crate) mod pressure;
pub(crate) mod ranking;
pub(crate) mod storage;
pub mod threshold;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use tokio::sync::oneshot;

/// The reason of evicted pods, in their status and Events.
pub const EVICTED: &str = "Evicted";

/// Pods of at least this priority are never evicted, because the cluster depends on them.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// The annotation that says where a pod comes from.
pub(crate) const SOURCE: &str = "kubernetes.io/config.source";
pub(crate) const FROM_FILE: &str = "file";

/// Why the node stops a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Eviction {
    pub message: String,
    pub cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The node is short of something.
    Pressure,
    /// The pod has exceeded its own limit.
    Limit,
    /// The machine is shutting down, and waits this long for the pod.
    Shutdown { grace_s: i64 },
}

pub fn is_critical(pod: &Pod) -> bool {
    priority(pod) >= CRITICAL_PRIORITY
}

/// Such a pod is admitted under pressure, preempts others, and is never evicted.
pub(crate) fn is_critical_or_static(pod: &Pod) -> bool {
    is_critical(pod) || is_static(pod)
}

/// Anybody can write the annotation, so the agent corrects it in its own copy when a pod arrives.
pub(crate) fn is_static(pod: &Pod) -> bool {
    pod.annotations()
        .get(SOURCE)
        .is_some_and(|source| source == FROM_FILE)
}

pub(crate) fn set_static(pod: &mut Pod, is_static: bool) {
    let source = if is_static { FROM_FILE } else { "api" };
    pod.annotations_mut()
        .insert(SOURCE.to_owned(), source.to_owned());
}

pub(crate) fn priority(pod: &Pod) -> i32 {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.priority)
        .unwrap_or(0)
}

/// What a pod uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodUse {
    /// The pod's working set.
    pub memory_bytes: u64,
    pub processes: u64,
    /// Volumes, logs and changed files. `None` while not measured.
    pub disk: Option<DiskUse>,
    pub containers: Vec<ContainerUse>,
    /// The volumes of the type `emptyDir` that are on a disk.
    pub volumes: Vec<(String, DiskUse)>,
    /// The directories of the local volumes that the pod may write to. They are not in `disk`.
    pub local_volumes: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerUse {
    pub name: String,
    pub id: String,
    pub memory_bytes: u64,
    /// The container's logs and changed files.
    pub disk: Option<DiskUse>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUse {
    pub bytes: u64,
    pub inodes: u64,
}

impl DiskUse {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }
}

/// An order to stop a pod.
#[derive(Debug)]
pub(crate) struct Order {
    pub uid: String,
    pub eviction: Eviction,
    pub stopped: Stopped,
}

/// Dropped when the pod has left the node, except for its logs.
pub(crate) type Stopped = oneshot::Sender<()>;

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::pressure::Pressure;
    use super::threshold::Resource;
    use super::*;

    #[test]
    fn critical_and_static_pods_are_neither_refused_nor_evicted() {
        for (priority, is_static, is_at_risk) in [
            (0, false, true),
            (0, true, false),
            (CRITICAL_PRIORITY, false, false),
        ] {
            let volumes = json!([{"name": "v", "emptyDir": {"sizeLimit": "1"}}]);
            let spec = json!({"priority": priority, "containers": [], "volumes": volumes});
            let mut pod: Pod = from_value(json!({"spec": spec})).unwrap();
            set_static(&mut pod, is_static);

            assert_eq!(
                pressure::refusal(&pod, &[Pressure::Disk]).is_some(),
                is_at_risk
            );
            assert_eq!(storage::is_limited(&pod), is_at_risk);
            let pods = [(pod, PodUse::default())];
            assert_eq!(
                ranking::choose(Resource::Memory, &pods).is_some(),
                is_at_risk
            );
        }
    }
}
