//! Decides when the node runs short of a resource, and which pod must go.
//!
//! [`threshold`] compares what is left with the settings, [`pressure`] turns shortages into the
//! Node's conditions, [`ranking`] chooses a pod, and [`storage`] finds pods that exceed their own
//! limits. These are pure: [`crate::node::eviction`] measures and acts.

pub mod images;
pub(crate) mod message;
pub(crate) mod pressure;
pub(crate) mod ranking;
pub(crate) mod storage;
pub mod threshold;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::oneshot;

/// The reason of evicted pods, in their status and Events.
pub const EVICTED: &str = "Evicted";

/// Pods of at least this priority are never evicted, because the cluster depends on them.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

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

fn priority(pod: &Pod) -> i32 {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.priority)
        .unwrap_or(0)
}

/// What a pod uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodUse {
    /// Its working set.
    pub memory_bytes: u64,
    pub processes: u64,
    /// Volumes, logs and changed files. `None` while not measured.
    pub disk: Option<DiskUse>,
    pub containers: Vec<ContainerUse>,
    /// Those of the type `emptyDir` on a disk.
    pub volumes: Vec<(String, DiskUse)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerUse {
    pub name: String,
    pub id: String,
    pub memory_bytes: u64,
    /// Its logs and changed files.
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
