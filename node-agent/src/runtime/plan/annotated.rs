//! Parts of plans that were added later. They travel as JSON in the annotations, because programs
//! build plans from their public fields and would not compile with more of those.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{ContainerPlan, SandboxPlan};

const APPARMOR: &str = "kontiki/apparmor";
const DNS: &str = "kontiki/dns";
const HOOKS: &str = "kontiki/hooks";
const HUGE_PAGES: &str = "kontiki/huge-pages";
const HUGE_PAGE_VOLUMES: &str = "kontiki/huge-page-volumes";
const POD_ANNOTATIONS: &str = "kontiki/pod-annotations";
const PORT_MAPPINGS: &str = "kontiki/port-mappings";
const WRITABLE_SUBMOUNTS: &str = "kontiki/writable-submounts";

/// The annotations, by direction. A sandbox has them as its pod does, and only CNI plugins act on
/// them.
pub(crate) const BANDWIDTH_ANNOTATIONS: [(&str, &str); 2] = [
    ("ingress", "kubernetes.io/ingress-bandwidth"),
    ("egress", "kubernetes.io/egress-bandwidth"),
];

/// A program of the node that runs while a container is created. Its JSON is that of CDI and OCI.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hook {
    #[serde(rename = "hookName")]
    pub moment: Moment,
    pub path: PathBuf,
    /// Starts with the program's name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// `NAME=value`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// The timeout is in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<u64>,
}

/// The kinds of hooks that run before `pivot_root`, in their order. Later ones are not supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Moment {
    Prestart,
    CreateRuntime,
    CreateContainer,
}

/// A `hostPort`. Its JSON is that of CNI's capability `portMappings`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PortMapping {
    pub host_port: i32,
    pub container_port: i32,
    /// The protocol is in lower case.
    pub protocol: String,
    #[serde(rename = "hostIP")]
    pub host_ip: String,
}

/// A pod's resolver. Its JSON is what containerd passes as CNI's capability `dns`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Dns {
    pub servers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
}

/// A container's AppArmor profile. Without one, it is unconfined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppArmor {
    /// The pod names none, and also runs on a node that has none to give.
    DefaultIfAvailable,
    RuntimeDefault,
    Localhost(String),
}

impl AppArmor {
    /// Returns the name as the kernel knows it.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::DefaultIfAvailable | Self::RuntimeDefault => "kontiki-default",
            Self::Localhost(name) => name,
        }
    }

    pub(crate) fn is_demanded(&self) -> bool {
        *self != Self::DefaultIfAvailable
    }
}

/// A limit on the huge pages of one size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HugePages {
    pub page_bytes: u64,
    pub total_bytes: u64,
}

impl ContainerPlan {
    pub(crate) fn apparmor(&self) -> Option<AppArmor> {
        read(&self.annotations, APPARMOR).pop()
    }

    pub(crate) fn set_apparmor(&mut self, profile: Option<AppArmor>) {
        self.annotations.remove(APPARMOR);
        write(&mut self.annotations, APPARMOR, profile.as_slice());
    }

    pub(crate) fn huge_pages(&self) -> Vec<HugePages> {
        read(&self.annotations, HUGE_PAGES)
    }

    pub(crate) fn set_huge_pages(&mut self, limits: &[HugePages]) {
        write(&mut self.annotations, HUGE_PAGES, limits);
    }

    /// The destinations of the mounts whose `read_only` is not recursive.
    pub(crate) fn writable_submounts(&self) -> Vec<PathBuf> {
        read(&self.annotations, WRITABLE_SUBMOUNTS)
    }

    pub(crate) fn set_writable_submounts(&mut self, destinations: &[PathBuf]) {
        write(&mut self.annotations, WRITABLE_SUBMOUNTS, destinations);
    }

    pub(crate) fn hooks(&self) -> Vec<Hook> {
        read(&self.annotations, HOOKS)
    }

    pub(crate) fn set_hooks(&mut self, hooks: &[Hook]) {
        write(&mut self.annotations, HOOKS, hooks);
    }
}

impl SandboxPlan {
    pub(crate) fn huge_pages(&self) -> Vec<HugePages> {
        read(&self.annotations, HUGE_PAGES)
    }

    pub(crate) fn set_huge_pages(&mut self, limits: &[HugePages]) {
        write(&mut self.annotations, HUGE_PAGES, limits);
    }

    /// Returns the entries of [`Self::tmpfs`] that are a hugetlbfs instead, with the bytes of a
    /// page.
    pub(crate) fn huge_page_volumes(&self) -> BTreeMap<String, u64> {
        read(&self.annotations, HUGE_PAGE_VOLUMES)
            .into_iter()
            .collect()
    }

    pub(crate) fn set_huge_page_volumes(&mut self, volumes: &[(String, u64)]) {
        write(&mut self.annotations, HUGE_PAGE_VOLUMES, volumes);
    }

    pub(crate) fn port_mappings(&self) -> Vec<PortMapping> {
        read(&self.annotations, PORT_MAPPINGS)
    }

    pub(crate) fn set_port_mappings(&mut self, mappings: &[PortMapping]) {
        write(&mut self.annotations, PORT_MAPPINGS, mappings);
    }

    /// Only a sandbox that CNI plugins connect has a resolver here.
    pub(crate) fn dns(&self) -> Option<Dns> {
        read(&self.annotations, DNS).pop()
    }

    pub(crate) fn set_dns(&mut self, dns: Dns) {
        write(&mut self.annotations, DNS, &[dns]);
    }

    /// All annotations of the pod, if CNI plugins connect it.
    pub(crate) fn pod_annotations(&self) -> BTreeMap<String, String> {
        read(&self.annotations, POD_ANNOTATIONS)
            .pop()
            .unwrap_or_default()
    }

    /// They are nested, so that a pod's author cannot set the reserved keys of the plan.
    pub(crate) fn set_pod_annotations(&mut self, annotations: &BTreeMap<String, String>) {
        write(&mut self.annotations, POD_ANNOTATIONS, &[annotations]);
    }
}

fn read<T: DeserializeOwned>(annotations: &BTreeMap<String, String>, key: &str) -> Vec<T> {
    annotations
        .get(key)
        .and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default()
}

fn write<T: Serialize>(annotations: &mut BTreeMap<String, String>, key: &str, items: &[T]) {
    if !items.is_empty() {
        let json =
            serde_json::to_string(items).expect("invariant: their paths were read from JSON");
        annotations.insert(key.to_owned(), json);
    }
}
