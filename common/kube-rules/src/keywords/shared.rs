//! The keywords on which the API server, controllers, agents and commands all branch.

use serde::Serialize;

use crate::keywords;

// Objects of all kinds.
keywords! {
    /// The `kind` of an object or of a reference to it, whatever its group. Only the kinds that
    /// some code treats specially are listed.
    pub enum KindName {
        CustomResourceDefinition,
        DaemonSet,
        Event,
        Job,
        Namespace,
        Node,
        PersistentVolumeClaim,
        Pod,
        ReplicaSet,
        ReplicationController,
        RuntimeClass,
        Secret,
        Service,
        StatefulSet,
    }

    /// Whether a condition holds. Not every kind refuses other values.
    #[derive(Serialize)]
    pub enum ConditionStatus {
        False,
        True,
        Unknown,
    }

    /// The operators of a label selector. A node selector also has `Gt` and `Lt`.
    pub enum SelectorOperator {
        In,
        NotIn,
        Exists,
        DoesNotExist,
    }

    pub enum ResourceScope {
        Cluster,
        Namespaced,
    }

    /// What becomes of a request if a webhook or a policy cannot judge it.
    pub enum FailurePolicy {
        Fail,
        Ignore,
    }
}

impl From<bool> for ConditionStatus {
    fn from(holds: bool) -> Self {
        if holds { Self::True } else { Self::False }
    }
}

// Nodes.
keywords! {
    /// The conditions that every kubelet reports. Other programs may add their own.
    pub enum NodeConditionType {
        Ready,
        DiskPressure,
        MemoryPressure,
        PidPressure = "PIDPressure",
        NetworkUnavailable,
    }

    pub enum NodeAddressType {
        Hostname,
        InternalIp = "InternalIP",
        ExternalIp = "ExternalIP",
        InternalDns = "InternalDNS",
        ExternalDns = "ExternalDNS",
    }

    pub enum TaintEffect {
        NoSchedule,
        PreferNoSchedule,
        NoExecute,
    }

    pub enum TolerationOperator {
        Equal,
        Exists,
    }
}

// Pods and their workloads.
keywords! {
    pub enum PodPhase {
        Pending,
        Running,
        Succeeded,
        Failed,
        Unknown,
    }

    /// The conditions that Kontiki tells apart. A readiness gate may name any other.
    pub enum PodConditionType {
        PodScheduled,
        Initialized,
        Ready,
        PodResizePending,
        DisruptionTarget,
    }

    /// The reasons of those conditions that Kontiki tells apart.
    pub enum PodConditionReason {
        SchedulingGated,
        /// The node will never grant the resize.
        Infeasible,
        NodeNotReady,
        TerminationByKubelet,
    }

    /// The reasons in a container's state that Kontiki tells apart.
    pub enum ContainerReason {
        ContainerCreating,
        PodInitializing,
        ErrImagePull,
        Completed,
        OomKilled = "OOMKilled",
    }

    /// Of a pod, or of a single container.
    pub enum RestartPolicy {
        Always,
        OnFailure,
        Never,
    }

    /// What a container needs for a resize of one of its resources.
    pub enum ResizeRestart {
        NotRequired,
        RestartContainer,
    }

    /// Of a container's restart rule, or of a Job's failure policy.
    pub enum ExitCodesOperator {
        In,
        NotIn,
    }

    pub enum CompletionMode {
        NonIndexed,
        Indexed,
    }

    /// How many devices a claim asks for.
    pub enum AllocationMode {
        All,
        ExactCount,
    }
}

impl PodPhase {
    /// Whether no container will run again.
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

// Services.
keywords! {
    pub enum ServiceType {
        ClusterIp = "ClusterIP",
        ExternalName,
        LoadBalancer,
        NodePort,
    }

    pub enum SessionAffinity {
        ClientIp = "ClientIP",
        None,
    }

    /// Whether traffic may go to pods on other nodes.
    pub enum TrafficPolicy {
        Cluster,
        Local,
    }
}

// Volumes.
keywords! {
    #[derive(Serialize)]
    pub enum ClaimPhase {
        Pending,
        Bound,
        Lost,
    }

    #[derive(Serialize)]
    pub enum VolumePhase {
        Pending,
        Available,
        Bound,
        Released,
        Failed,
    }

    /// What becomes of a PersistentVolume when its claim is deleted.
    pub enum ReclaimPolicy {
        Delete,
        Recycle,
        Retain,
    }

    pub enum AccessMode {
        ReadOnlyMany,
        ReadWriteMany,
        ReadWriteOnce,
        ReadWriteOncePod,
    }

    pub enum VolumeMode {
        Block,
        Filesystem,
    }

    pub enum BindingMode {
        Immediate,
        WaitForFirstConsumer,
    }
}
