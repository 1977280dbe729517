//! The API writes that controllers and the scheduler decide on, as data, and how they fail.

use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kontiki_rules::certificates::CertificateOrder;
use kontiki_rules::events::EventRecord;
use serde_json::Value;

use crate::resource::{Key, Resource, Target};

/// How dependents of a deleted object are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    Background,
    Foreground,
    Orphan,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// `object` includes its apiVersion, kind and metadata.
    Create {
        resource: Resource,
        namespace: String,
        object: Value,
    },
    /// A JSON merge patch, conditional if it contains `metadata.resourceVersion`.
    Patch {
        target: Target,
        subresource: Option<&'static str>,
        patch: Value,
    },
    Delete {
        target: Target,
        uid: String,
        resource_version: Option<String>,
        grace_period_s: Option<u32>,
        propagation: Option<Propagation>,
    },
    /// `PUT /api/v1/namespaces/<name>/finalize`.
    Finalize {
        name: String,
        object: Value,
    },
    /// Queries the API, and fails with [`Failure::StillExists`] if there is an object with this
    /// name and uid.
    RequireAbsent {
        target: Target,
        uid: String,
    },
    /// Queries the API, and fails unless the object with this uid exists and is not being deleted.
    RequireLive {
        target: Target,
        uid: String,
    },
    /// Queries the API, and fails unless the object with this uid still has the finalizer.
    RequireFinalizer {
        target: Target,
        uid: String,
        finalizer: &'static str,
    },
    /// Deletes all objects of a kind in a namespace, and fails with [`Failure::StillExists`] if
    /// there were any.
    RequireEmpty {
        resource: Resource,
        namespace: String,
    },
    /// Fails with [`Failure::NotAllowed`] unless the spec of a SubjectAccessReview describes
    /// something that is allowed.
    RequireAllowed {
        review: Value,
    },
    /// Signs a certificate with the cluster's CA, and adds it to a merge patch of the request's
    /// status.
    Certify {
        target: Target,
        order: CertificateOrder,
        /// The lineage of the requester, as the API server has recorded it.
        lineage: Option<String>,
        patch: Value,
    },
    /// Requests a token of a ServiceAccount that is bound to a Secret, and adds it to a merge patch
    /// of this Secret.
    AddToken {
        account: Key,
        target: Target,
        uid: String,
        patch: Value,
    },
    /// Queries the API, and fails with [`Failure::StillExists`] if a pod on a node uses the
    /// PersistentVolumeClaim.
    RequireUnused {
        claim: Arc<PersistentVolumeClaim>,
    },
    /// Has the node's agent delete a directory of a local volume.
    RemoveDirectory {
        node: String,
        name: String,
    },
    /// Has the node's agent keep the directory of a deleted local volume for an undo. An agent of
    /// release 0.4.0 deletes it.
    KeepDirectory {
        node: String,
        name: String,
        /// `NAMESPACE/NAME`.
        claim: String,
    },
    /// Type-checks a policy against the schemas that the server publishes, and applies the warnings
    /// to its status.
    CheckTypes {
        policy: Arc<ValidatingAdmissionPolicy>,
    },
    Event(EventRecord),
}

impl Action {
    /// Deletes the object with this uid, with the defaults of its kind.
    pub fn delete(target: Target, uid: String) -> Self {
        Self::Delete {
            target,
            uid,
            resource_version: None,
            grace_period_s: None,
            propagation: None,
        }
    }
}

/// Why a step failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The resourceVersion or uid did not match, because the cache was stale.
    #[error("conflict: {0}")]
    Conflict(String),
    #[error("not found: {0}")]
    NotFound(String),
    #[error("already exists: {0}")]
    AlreadyExists(String),
    /// An object that has to be gone still exists.
    #[error("still exists: {0}")]
    StillExists(String),
    /// A user may not do what a controller would do in its place.
    #[error("not allowed: {0}")]
    NotAllowed(String),
    /// The API answered with another error; a retry usually needs a change first. A 500 comes from
    /// a webhook that is down, but also from a write that may have been applied.
    #[error("{message}")]
    Rejected {
        code: u16,
        reason: String,
        message: String,
    },
    /// It is unknown whether the write was applied.
    #[error("no response: {0}")]
    NoResponse(String),
}

impl Failure {
    /// Whether the write may have been applied, or still may be.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(
            self,
            Self::NoResponse(_) | Self::Rejected { code: 500.., .. }
        )
    }

    /// Whether a stale cache caused the failure. It is then retried quickly, and not reported as an
    /// error.
    pub fn is_stale_cache(&self) -> bool {
        match self {
            Self::Conflict(_)
            | Self::NotFound(_)
            | Self::AlreadyExists(_)
            | Self::StillExists(_) => true,
            Self::NotAllowed(_) | Self::Rejected { .. } | Self::NoResponse(_) => false,
        }
    }
}
