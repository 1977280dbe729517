//! The answers of the API that no built-in kind describes, as far as the pages show them.
//!
//! The server may be of another release, or not Kontiki's at all. So any field may be absent, and a
//! list may be `null`, as Go writes an empty one.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use serde::Deserialize;
use serde_json::Value;

/// The answer of `/kontiki/v1/status`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Overview {
    pub report: Option<Report>,
    /// Why there is no report.
    pub error: Option<String>,
    pub write_ms: Option<f64>,
    pub watch_ms: Option<f64>,
}

/// What `kontiki status` says about the servers.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Report {
    pub voters: usize,
    pub voters_up: usize,
    pub members: Vec<Member>,
    pub problems: Vec<Problem>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Member {
    pub name: String,
    /// The state is shown as it is, also one that this release does not know.
    pub state: String,
    pub term: Option<u64>,
    pub lag: Option<u64>,
    pub database_bytes: Option<u64>,
    pub release: Option<String>,
    pub peer_urls: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Problem {
    pub severity: Severity,
    pub message: String,
    pub remedy: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Critical,
    #[default]
    #[serde(other)]
    Other,
}

#[derive(Default, Deserialize)]
pub(super) struct NodeMetricsList {
    pub items: Option<Vec<NodeMetrics>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct NodeMetrics {
    pub metadata: Names,
    pub usage: Value,
}

#[derive(Default, Deserialize)]
pub(super) struct PodMetrics {
    pub containers: Option<Vec<ContainerMetrics>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ContainerMetrics {
    pub name: String,
    pub usage: Value,
}

/// The table that an API server makes for `kubectl get`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Table {
    pub metadata: ListMeta,
    pub column_definitions: Option<Vec<Column>>,
    pub rows: Option<Vec<TableRow>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Column {
    pub name: String,
    /// Only `-o wide` shows a column whose priority is not 0.
    pub priority: i64,
}

#[derive(Deserialize)]
pub(super) struct TableRow {
    pub cells: Option<Vec<Value>>,
    pub object: Option<RowObject>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct RowObject {
    pub metadata: Names,
}

/// The part of an object's metadata that names it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Names {
    pub namespace: String,
    pub name: String,
}
