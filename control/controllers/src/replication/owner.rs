//! What ReplicationControllers and ReplicaSets have in common.

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{PodTemplateSpec, ReplicationController};
use kontiki_informers::cache::{Change, ObjectCache};
use kontiki_informers::object::Object;
use kontiki_informers::resource::Resource;
use kontiki_kinds::catalog::selector::LabelSelector;
use serde_json::{Value, json};

use crate::cluster::indexes::controller_selector;
use crate::cluster::{Changed, Cluster};

/// An object that keeps a number of pods running.
pub(crate) trait Owner: Object + Send + Sync + 'static {
    const KIND: Resource;
    /// Name of the controller, and of its service account.
    const CONTROLLER: &'static str;

    fn all(cluster: &Cluster) -> &ObjectCache<Self>
    where
        Self: Sized;
    fn changed(changed: &Changed) -> Option<&Change<Self>>
    where
        Self: Sized;
    /// `None` selects no pods.
    fn selector(&self) -> Option<LabelSelector>;
    fn replicas(&self) -> i64;
    fn template(&self) -> Option<&PodTemplateSpec>;
    fn min_ready_s(&self) -> i32;
    /// The stored status as JSON.
    fn status(&self) -> Value;
}

impl Owner for ReplicationController {
    const KIND: Resource = Resource::REPLICATION_CONTROLLER;
    const CONTROLLER: &'static str = "replication-controller";

    fn all(cluster: &Cluster) -> &ObjectCache<Self> {
        &cluster.replication_controllers
    }

    fn changed(changed: &Changed) -> Option<&Change<Self>> {
        if let Changed::ReplicationController(change) = changed {
            Some(change)
        } else {
            None
        }
    }

    fn selector(&self) -> Option<LabelSelector> {
        controller_selector(self)
    }

    fn replicas(&self) -> i64 {
        i64::from(
            self.spec
                .as_ref()
                .and_then(|spec| spec.replicas)
                .unwrap_or(1),
        )
    }

    fn template(&self) -> Option<&PodTemplateSpec> {
        self.spec.as_ref()?.template.as_ref()
    }

    fn min_ready_s(&self) -> i32 {
        self.spec
            .as_ref()
            .and_then(|spec| spec.min_ready_seconds)
            .unwrap_or(0)
    }

    fn status(&self) -> Value {
        json!(self.status)
    }
}

impl Owner for ReplicaSet {
    const KIND: Resource = Resource::REPLICA_SET;
    const CONTROLLER: &'static str = "replicaset-controller";

    fn all(cluster: &Cluster) -> &ObjectCache<Self> {
        &cluster.replica_sets
    }

    fn changed(changed: &Changed) -> Option<&Change<Self>> {
        if let Changed::ReplicaSet(change) = changed {
            Some(change)
        } else {
            None
        }
    }

    fn selector(&self) -> Option<LabelSelector> {
        LabelSelector::of_object(&self.spec.selector).filter(|selector| !selector.is_empty())
    }

    fn replicas(&self) -> i64 {
        i64::from(self.spec.replicas.unwrap_or(1))
    }

    fn template(&self) -> Option<&PodTemplateSpec> {
        self.spec.template.as_ref()
    }

    fn min_ready_s(&self) -> i32 {
        self.spec.min_ready_seconds.unwrap_or(0)
    }

    fn status(&self) -> Value {
        json!(self.status)
    }
}
