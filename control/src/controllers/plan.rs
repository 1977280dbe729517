//! Plans: the API writes that a reconcile returns, as data.
//!
//! A plan is a list of batches. The steps of a batch run concurrently; a batch starts once the previous one has
//! succeeded, and the first failure ends the plan. This covers both slow-start creation and writing a status before
//! removing a finalizer. Every write is conditional on the uid or resourceVersion that the decision was based on, so a
//! plan from a stale cache fails without side effects.

use std::borrow::Cow;
use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolumeClaim};
use k8s_openapi::jiff::Timestamp;
pub(crate) use kontiki_rules::events::EventRecord;
use serde_json::Value;

use crate::informers::resource::{Key, Resource, Target};
use crate::pki::signer::CertificateOrder;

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
    /// Queries the API, and fails with [`Failure::StillExists`] if there is an object with this name and uid.
    RequireAbsent {
        target: Target,
        uid: String,
    },
    /// Deletes all objects of a kind in a namespace, and fails with [`Failure::StillExists`] if there were any.
    RequireEmpty {
        resource: Resource,
        namespace: String,
    },
    /// Fails with [`Failure::NotAllowed`] unless the spec of a SubjectAccessReview describes something that is allowed.
    RequireAllowed {
        review: Value,
    },
    /// Signs a certificate with the cluster's CA, and adds it to a merge patch of the request's status.
    Certify {
        target: Target,
        order: CertificateOrder,
        patch: Value,
    },
    /// Requests a token of a ServiceAccount that is bound to a Secret, and adds it to a merge patch of this Secret.
    AddToken {
        account: Key,
        target: Target,
        uid: String,
        patch: Value,
    },
    /// Queries the API, and fails with [`Failure::StillExists`] if a pod on a node uses the PersistentVolumeClaim.
    RequireUnused {
        claim: Arc<PersistentVolumeClaim>,
    },
    /// Has the node's agent delete a directory of a local volume.
    RemoveDirectory {
        node: String,
        name: String,
    },
    /// Type-checks a policy against the schemas that the server publishes, and applies the warnings to its status.
    CheckTypes {
        policy: Arc<ValidatingAdmissionPolicy>,
    },
    Event(EventRecord),
}

/// Kubernetes events that report the outcome of an action.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OutcomeEvents {
    pub about: ObjectReference,
    pub component: &'static str,
    /// Reason, and the message up to the name of the written object.
    pub success: Option<(&'static str, &'static str)>,
    /// Reason, and the message up to the error.
    pub failure: Option<(&'static str, Cow<'static, str>)>,
}

/// An action, and the events that report its outcome.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Step {
    pub action: Action,
    pub outcome_events: Option<OutcomeEvents>,
}

impl From<Action> for Step {
    fn from(action: Action) -> Self {
        Self { action, outcome_events: None }
    }
}

impl From<EventRecord> for Step {
    fn from(event: EventRecord) -> Self {
        Action::Event(event).into()
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Plan {
    pub batches: Vec<Vec<Step>>,
    /// When to reconcile again, even without a change.
    pub wake_at: Option<Timestamp>,
}

impl Plan {
    #[must_use]
    pub(crate) fn nothing() -> Self {
        Self::default()
    }

    pub(crate) fn one(step: impl Into<Step>) -> Self {
        let mut plan = Self::default();
        plan.then([step.into()]);
        plan
    }

    /// Appends a batch, unless it is empty.
    pub(crate) fn then(&mut self, steps: impl IntoIterator<Item = Step>) {
        let batch: Vec<Step> = steps.into_iter().collect();
        if !batch.is_empty() {
            self.batches.push(batch);
        }
    }

    /// Schedules another reconcile, unless an earlier one is scheduled.
    pub(crate) fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |old| old.min(at)));
    }

    /// All actions in order.
    pub(crate) fn actions(&self) -> impl Iterator<Item = &Action> {
        self.batches.iter().flatten().map(|step| &step.action)
    }
}

/// Why a step failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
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
    /// The API rejected the request; a retry needs a change first.
    #[error("{message}")]
    Rejected { code: u16, reason: String, message: String },
    /// It is unknown whether the write was applied.
    #[error("no response: {0}")]
    NoResponse(String),
}

impl Failure {
    /// Whether a stale cache caused the failure. It is then retried quickly, and not reported as an error.
    #[must_use]
    pub(crate) fn is_stale_cache(&self) -> bool {
        match self {
            Self::Conflict(_) | Self::NotFound(_) | Self::AlreadyExists(_) | Self::StillExists(_) => true,
            Self::NotAllowed(_) | Self::Rejected { .. } | Self::NoResponse(_) => false,
        }
    }
}

/// Previous attempts of the same key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// Consecutive failures.
    pub failures: u32,
    pub last: Option<Failure>,
}
