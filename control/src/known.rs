//! The built-in names on which the API server, the history and plans branch.
//!
//! Objects keep these as strings, and may have values that are not listed here. Those parse as
//! `None`.

use kontiki_kinds::catalog::Kind;

/// A resource of the core group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CoreResource {
    Bindings,
    ComponentStatuses,
    Namespaces,
    Nodes,
    Secrets,
    Services,
}

impl CoreResource {
    pub(crate) fn of(kind: &Kind) -> Option<Self> {
        if kind.group.is_empty() {
            Self::parse(&kind.resource)
        } else {
            None
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "bindings" => Self::Bindings,
            "componentstatuses" => Self::ComponentStatuses,
            "namespaces" => Self::Namespaces,
            "nodes" => Self::Nodes,
            "secrets" => Self::Secrets,
            "services" => Self::Services,
            _ => return None,
        })
    }
}

/// The `kind` of an object or of a reference to it, whatever its group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KindName {
    CustomResourceDefinition,
    DaemonSet,
    Event,
    Job,
    Pod,
    ReplicaSet,
    Secret,
    Service,
}

impl KindName {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "CustomResourceDefinition" => Self::CustomResourceDefinition,
            "DaemonSet" => Self::DaemonSet,
            "Event" => Self::Event,
            "Job" => Self::Job,
            "Pod" => Self::Pod,
            "ReplicaSet" => Self::ReplicaSet,
            "Secret" => Self::Secret,
            "Service" => Self::Service,
            _ => return None,
        })
    }
}

/// What becomes of a PersistentVolume when its claim is deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReclaimPolicy {
    Delete,
    Retain,
}

impl ReclaimPolicy {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "Delete" => Self::Delete,
            "Retain" => Self::Retain,
            _ => return None,
        })
    }
}

/// The `type` of a Service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServiceType {
    ClusterIp,
    ExternalName,
    LoadBalancer,
    NodePort,
}

impl ServiceType {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "ClusterIP" => Self::ClusterIp,
            "ExternalName" => Self::ExternalName,
            "LoadBalancer" => Self::LoadBalancer,
            "NodePort" => Self::NodePort,
            _ => return None,
        })
    }
}

/// How the manager of an entry of `managedFields` has written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ManagerOperation {
    Apply,
    Update,
}

impl ManagerOperation {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "Apply" => Self::Apply,
            "Update" => Self::Update,
            _ => return None,
        })
    }
}
