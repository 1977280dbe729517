//! Plans: the API writes that a reconcile returns, as data.
//!
//! A plan is a list of batches. The steps of a batch run concurrently; a batch starts once the
//! previous one has succeeded, and the first failure ends the plan. This covers both slow-start
//! creation and writing a status before removing a finalizer. Every write is conditional on the uid
//! or resourceVersion that the decision was based on, so a plan from a stale cache fails without
//! side effects.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::{Action, Failure};
use kontiki_informers::object::{self, Object};
use kontiki_informers::ownership::Vertex;
use kontiki_informers::resource::Resource;
use kontiki_rules::events::EventRecord;
use serde_json::{Value, json};

/// Kubernetes events that report the outcome of an action.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OutcomeEvents {
    pub about: ObjectReference,
    pub component: &'static str,
    /// Its message ends with the name of the written object.
    pub success: Option<EventText>,
    /// Its message ends with the error.
    pub failure: Option<EventText>,
}

/// What an event says, as far as that is known before the action.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EventText {
    pub reason: &'static str,
    pub message_prefix: Cow<'static, str>,
}

impl EventText {
    pub(crate) fn new(reason: &'static str, message_prefix: impl Into<Cow<'static, str>>) -> Self {
        Self {
            reason,
            message_prefix: message_prefix.into(),
        }
    }
}

/// An action, and the events that report its outcome.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Step {
    pub action: Action,
    pub outcome_events: Option<OutcomeEvents>,
}

impl From<Action> for Step {
    fn from(action: Action) -> Self {
        Self {
            action,
            outcome_events: None,
        }
    }
}

impl From<EventRecord> for Step {
    fn from(event: EventRecord) -> Self {
        Action::Event(event).into()
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub(crate) batches: Vec<Vec<Step>>,
    /// The objects whose `scale` is read into the cache afterwards, even after a failure.
    pub(crate) scale_reads: Vec<Vertex>,
    /// When to reconcile again, even without a change.
    pub wake_at: Option<Timestamp>,
}

impl Plan {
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

    /// Appends the writes by which an owner adopts or releases objects.
    ///
    /// The cache may show the orphans of a deleted owner before its deletion. If it adopted them
    /// again, the garbage collector would delete them. So the API has to confirm the owner first.
    pub(crate) fn claim(&mut self, kind: &Resource, owner: &impl Object, writes: Vec<Step>) {
        if writes.is_empty() {
            return;
        }

        let target = object::target(kind, owner);
        let uid = owner.uid().to_owned();
        self.then([Action::RequireLive { target, uid }.into()]);
        self.then(writes);
    }

    /// Appends a merge patch of the object's status, which fails if the object has changed.
    pub(crate) fn patch_status(&mut self, kind: &Resource, object: &impl Object, status: Value) {
        let action = object::patch(kind, object, Some("status"), json!({"status": status}));
        self.then([action.into()]);
    }

    /// Schedules another reconcile, unless an earlier one is scheduled.
    pub(crate) fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |old| old.min(at)));
    }

    /// All actions in order.
    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        self.batches.iter().flatten().map(|step| &step.action)
    }
}

/// Previous attempts of the same key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attempt {
    /// Consecutive failures.
    pub failures: u32,
    pub last: Option<Failure>,
}
