//! What a pod's spec and status say in strings.

use kontiki_rules::keywords;
use kontiki_rules::keywords::{Keyword, RestartPolicy};
use kontiki_schema::typed::{Items, core_v1};

keywords! {
    pub(super) enum DnsPolicy {
        ClusterFirstWithHostNet,
        ClusterFirst,
        /// The node's own resolver, although it is not the default.
        Default,
        /// Only what `dnsConfig` says.
        None,
    }

    pub(crate) enum OperatingSystem {
        Linux = "linux",
        Windows = "windows",
    }

    /// Of a seccomp or an AppArmor profile.
    pub(crate) enum ProfileType {
        Localhost,
        RuntimeDefault,
        Unconfined,
    }

    /// The lists of containers that a pod has from its start, by their fields.
    pub(super) enum ContainerList {
        Main = "containers",
        Init = "initContainers",
    }
}

impl ContainerList {
    pub(super) fn of(self, spec: core_v1::PodSpec<'_>) -> Items<'_, core_v1::Container<'_>> {
        match self {
            Self::Main => spec.containers(),
            Self::Init => spec.init_containers(),
        }
    }
}

/// Whether an init container keeps running beside the others.
pub(super) fn is_sidecar(container: core_v1::Container<'_>) -> bool {
    RestartPolicy::Always.is(container.restart_policy())
}
