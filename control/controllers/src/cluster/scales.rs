//! The replicas of custom resources whose pods a disruption budget covers.
//!
//! Only the `scale` subresource tells them, and it has no watch. So it is read on demand, and again
//! when the ownership graph shows that the object has changed.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Failure;
use kontiki_informers::cache::Change;
use kontiki_informers::object::Object;
use kontiki_informers::ownership::Vertex;

use super::{Changed, Cluster};
use crate::limits;

#[derive(Clone, Debug)]
pub(crate) struct OwnerScale {
    /// The number of replicas, or why it is unknown, for the budget's condition.
    pub replicas: Result<i32, ReadError>,
    /// Set after a failure.
    pub retry_at: Option<Timestamp>,
    /// The owner's resource version before the read.
    resource_version: Box<str>,
}

/// The answer to a read of an owner's `scale`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ScaleRead {
    pub owner: Vertex,
    pub replicas: Result<i32, ReadError>,
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("cannot read {path}: {failure}")]
pub(crate) struct ReadError {
    pub path: String,
    pub failure: Failure,
}

impl OwnerScale {
    pub(crate) fn is_current(&self, owner: &Vertex, now: Timestamp) -> bool {
        self.resource_version == owner.resource_version && self.retry_at.is_none_or(|at| now < at)
    }
}

impl Cluster {
    /// Whether only the graph has the object, and no cache.
    pub(crate) fn has_only_metadata(&self, object: &Vertex) -> bool {
        self.others.contains_key(&*object.resource)
    }

    /// The pod's controller, if its replicas have to be read.
    pub(crate) fn custom_controller(&self, pod: &Pod) -> Option<&Vertex> {
        let owner = self.graph.get(&pod.controller()?.uid)?;
        (self.has_only_metadata(owner) && owner.key.namespace == pod.namespace()).then_some(owner)
    }

    /// Keeps the result of a read until the owner is gone, and reports the owner as in a resync.
    pub(crate) fn record_scale(&mut self, read: ScaleRead, now: Timestamp) -> Vec<Changed> {
        let ScaleRead { owner, replicas } = read;
        let Some(current) = self.graph.get(&owner.uid).cloned().map(Arc::new) else {
            return Vec::new();
        };

        let scale = OwnerScale {
            retry_at: replicas.is_err().then(|| now + limits::SCALE_RETRY),
            replicas,
            resource_version: owner.resource_version,
        };
        self.scales.insert(owner.uid, scale);

        vec![Changed::Vertex(Change {
            old: Some(Arc::clone(&current)),
            new: Some(current),
        })]
    }
}
