//! Collects the status and the Events of one sync.

use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition as Condition,
};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_rules::events::EventRecord;
use serde_json::{Value, json};

use super::{KIND, NAME};
use crate::plan::{Plan, Step};

pub(super) struct Report<'a> {
    autoscaler: &'a HorizontalPodAutoscaler,
    now: Timestamp,
    /// The fields to write. Others stay, and so do conditions that are not set.
    pub status: Value,
    conditions: Vec<Condition>,
    events: Vec<Step>,
}

pub(super) fn conditions(autoscaler: &HorizontalPodAutoscaler) -> &[Condition] {
    autoscaler
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default()
}

impl<'a> Report<'a> {
    pub(super) fn new(autoscaler: &'a HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let status = json!({"observedGeneration": autoscaler.metadata.generation});
        Self {
            autoscaler,
            now,
            status,
            conditions: conditions(autoscaler).to_vec(),
            events: Vec::new(),
        }
    }

    pub(super) fn set(
        &mut self,
        kind: &str,
        is_true: bool,
        reason: &str,
        message: impl Into<String>,
    ) {
        let status = if is_true { "True" } else { "False" };
        let old = conditions(self.autoscaler)
            .iter()
            .find(|old| old.type_ == kind && old.status == status);
        let since = old
            .and_then(|old| old.last_transition_time.clone())
            .unwrap_or_else(|| object::time(self.now));
        let condition = Condition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.into()),
            last_transition_time: Some(since),
            observed_generation: None,
        };

        match self.conditions.iter_mut().find(|old| old.type_ == kind) {
            Some(old) => *old = condition,
            None => self.conditions.push(condition),
        }
    }

    pub(super) fn event(
        &mut self,
        warning: bool,
        reason: &'static str,
        message: impl Into<String>,
    ) {
        let about = object::reference(&KIND, self.autoscaler);
        self.events.push(
            EventRecord {
                about,
                component: NAME,
                warning,
                reason,
                message: message.into(),
            }
            .into(),
        );
    }

    /// Appends the write of the status. Events only accompany a write, so that a sync without news
    /// is silent.
    pub(super) fn after(mut self, mut plan: Plan) -> Plan {
        self.status["conditions"] = json!(self.conditions);
        if let Some(patch) = object::status_patch(&json!(self.autoscaler.status), self.status) {
            plan.patch_status(&KIND, self.autoscaler, patch);
            plan.then(self.events);
        }
        plan
    }
}
