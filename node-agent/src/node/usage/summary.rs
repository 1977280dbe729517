//! The kubelet's `/stats/summary`, with the fields that this agent knows.
//!
//! [`super::Report`] fills in CPU and memory. [`super::disks`] adds file systems and traffic,
//! unless the client has asked for less.

use k8s_openapi::jiff::Timestamp;
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct Summary {
    pub(super) node: NodeStats,
    pub(super) pods: Vec<PodStats>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NodeStats {
    #[serde(flatten)]
    pub usage: UsageStats,
    pub node_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fs: Option<FsStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkStats>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PodStats {
    #[serde(flatten)]
    pub usage: UsageStats,
    #[serde(rename = "process_stats")]
    pub process_stats: ProcessStats,
    pub pod_ref: PodReference,
    pub start_time: Timestamp,
    pub containers: Vec<ContainerStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkStats>,
    #[serde(rename = "ephemeral-storage", skip_serializing_if = "Option::is_none")]
    pub ephemeral_storage: Option<FsStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<Vec<VolumeStats>>,
}

#[derive(Serialize)]
pub(super) struct ProcessStats {
    pub process_count: u64,
}

#[derive(Serialize)]
pub(super) struct PodReference {
    pub name: String,
    pub namespace: String,
    pub uid: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ContainerStats {
    #[serde(flatten)]
    pub usage: UsageStats,
    pub name: String,
    pub start_time: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logs: Option<FsStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rootfs: Option<FsStats>,
}

/// The fields that nodes, pods and containers have in common.
#[derive(Serialize)]
pub(super) struct UsageStats {
    pub cpu: CpuStats,
    pub memory: MemoryStats,
    /// The time over which `usageNanoCores` is the average. A kubelet lacks this field, and our API
    /// servers publish it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CpuStats {
    pub time: Timestamp,
    pub usage_core_nano_seconds: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage_nano_cores: Option<u64>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct MemoryStats {
    pub time: Timestamp,
    pub usage_bytes: u64,
    pub working_set_bytes: u64,
    pub rss_bytes: u64,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FsStats {
    pub time: Timestamp,
    pub available_bytes: u64,
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    pub inodes: u64,
    pub inodes_free: u64,
    pub inodes_used: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct VolumeStats {
    #[serde(flatten)]
    pub file_system: FsStats,
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pvc_ref: Option<ClaimReference>,
}

#[derive(Serialize)]
pub(super) struct ClaimReference {
    pub namespace: String,
    pub name: String,
}

/// As a kubelet does, this repeats the main interface at the top. Without one, the name is empty.
#[derive(Serialize)]
pub(super) struct NetworkStats {
    pub name: &'static str,
    #[serde(flatten)]
    pub traffic: Option<Traffic>,
    pub time: String,
    pub interfaces: Vec<InterfaceStats>,
}

#[derive(Serialize)]
pub(super) struct InterfaceStats {
    pub name: String,
    #[serde(flatten)]
    pub traffic: Traffic,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Traffic {
    pub rx_bytes: u64,
    pub rx_errors: u64,
    pub tx_bytes: u64,
    pub tx_errors: u64,
}
