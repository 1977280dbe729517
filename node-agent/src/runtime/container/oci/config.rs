//! The `config.json` of the OCI runtime specification, with the fields that [`super::bundle`] sets.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;
use serde_json::Value;

use crate::runtime::plan::{Hook, Moment};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Config {
    pub oci_version: &'static str,
    pub root: Root,
    pub process: Process,
    pub mounts: Vec<Mount>,
    pub hooks: BTreeMap<Moment, Vec<Hook>>,
    pub linux: Linux,
}

#[derive(Serialize)]
pub(super) struct Root {
    pub path: &'static str,
    pub readonly: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::runtime::container) struct Process {
    pub(super) args: Vec<String>,
    pub(super) env: Vec<String>,
    pub(super) cwd: String,
    pub(super) terminal: bool,
    pub(super) user: User,
    pub(super) capabilities: Capabilities,
    pub(super) no_new_privileges: bool,
    pub(super) rlimits: Vec<Rlimit>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) apparmor_profile: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct User {
    pub uid: u32,
    pub gid: u32,
    pub additional_gids: Vec<u32>,
    pub umask: u32,
}

#[derive(Serialize)]
pub(super) struct Capabilities {
    pub bounding: Vec<String>,
    pub effective: Vec<String>,
    pub permitted: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Rlimit {
    #[serde(rename = "type")]
    pub kind: String,
    pub soft: u64,
    pub hard: u64,
}

#[derive(Serialize)]
pub(super) struct Mount {
    pub destination: String,
    #[serde(rename = "type")]
    pub kind: &'static str,
    pub source: PathBuf,
    pub options: Vec<&'static str>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Linux {
    pub namespaces: Vec<Namespace>,
    pub cgroups_path: PathBuf,
    pub resources: Resources,
    pub devices: Vec<DeviceNode>,
    pub rootfs_propagation: &'static str,
    pub masked_paths: Vec<String>,
    pub readonly_paths: Vec<String>,
    /// The profile stays JSON, because a custom one is passed on as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seccomp: Option<Value>,
}

/// A linux namespace that the runtime creates, or joins if it has a path.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(super) enum Namespace {
    Mount,
    Cgroup,
    Pid {
        #[serde(skip_serializing_if = "Option::is_none")]
        path: Option<String>,
    },
}

#[derive(Serialize)]
pub(super) struct Resources {
    /// A later rule overrides an earlier one.
    pub devices: Vec<DeviceRule>,
}

#[derive(Serialize)]
pub(super) struct DeviceRule {
    pub allow: bool,
    /// A rule without a device applies to all.
    #[serde(flatten)]
    pub device: Option<DeviceNumber>,
    pub access: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeviceNode {
    pub path: PathBuf,
    #[serde(flatten)]
    pub number: DeviceNumber,
    pub file_mode: u32,
    pub uid: u32,
    pub gid: u32,
}

#[derive(Clone, Copy, Serialize)]
pub(super) struct DeviceNumber {
    #[serde(rename = "type")]
    pub kind: char,
    pub major: u32,
    pub minor: u32,
}
