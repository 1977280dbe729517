//! The kinds that a diagnosis reads.

use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};
use serde_json::Value;

/// The variants are named as in the API, and sorted, which gives the order of findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) enum Kind {
    CronJob,
    DaemonSet,
    Deployment,
    Event,
    Ingress,
    IngressClass,
    Job,
    MutatingWebhookConfiguration,
    Namespace,
    Node,
    PersistentVolume,
    PersistentVolumeClaim,
    Pod,
    ReplicaSet,
    ReplicationController,
    Secret,
    Service,
    StatefulSet,
    StorageClass,
    ValidatingWebhookConfiguration,
}

impl Kind {
    /// Returns `None` for a kind that a diagnosis does not read.
    pub(super) fn named(name: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<Error>::new(name)).ok()
    }

    pub(super) fn of(object: &Value) -> Option<Self> {
        Self::named(object["kind"].as_str()?)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::CronJob => "CronJob",
            Self::DaemonSet => "DaemonSet",
            Self::Deployment => "Deployment",
            Self::Event => "Event",
            Self::Ingress => "Ingress",
            Self::IngressClass => "IngressClass",
            Self::Job => "Job",
            Self::MutatingWebhookConfiguration => "MutatingWebhookConfiguration",
            Self::Namespace => "Namespace",
            Self::Node => "Node",
            Self::PersistentVolume => "PersistentVolume",
            Self::PersistentVolumeClaim => "PersistentVolumeClaim",
            Self::Pod => "Pod",
            Self::ReplicaSet => "ReplicaSet",
            Self::ReplicationController => "ReplicationController",
            Self::Secret => "Secret",
            Self::Service => "Service",
            Self::StatefulSet => "StatefulSet",
            Self::StorageClass => "StorageClass",
            Self::ValidatingWebhookConfiguration => "ValidatingWebhookConfiguration",
        }
    }
}
