//! What a pod's spec and status say in strings.

use kontiki_schema::typed::{Items, core_v1};

use crate::keyword::{Keyword, keywords};

keywords! {
    pub(crate) enum PodPhase {
        Pending,
        Running,
        Succeeded,
        Failed,
        Unknown,
    }

    /// The conditions that the API server reads or sets. A readiness gate may name any other.
    pub(crate) enum PodConditionType {
        PodScheduled,
        Initialized,
        Ready,
        PodResizePending,
    }

    /// The reasons of those conditions that the API server tells apart.
    pub(crate) enum PodConditionReason {
        SchedulingGated,
        /// The node will never grant the resize.
        Infeasible,
    }

    /// Of a pod, or of a single container.
    pub(crate) enum RestartPolicy {
        Always,
        OnFailure,
        Never,
    }

    /// What a container needs for a resize of one of its resources.
    pub(super) enum ResizeRestart {
        NotRequired,
        RestartContainer,
    }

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

    pub(crate) enum TolerationOperator {
        Equal,
        Exists,
    }

    /// The lists of containers that a pod has from its start, by their fields.
    pub(super) enum ContainerList {
        Main = "containers",
        Init = "initContainers",
    }
}

impl PodPhase {
    pub(crate) fn of(pod: core_v1::Pod<'_>) -> Option<Self> {
        Self::parse(pod.status().phase())
    }

    /// Whether no container will run again.
    pub(crate) fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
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
