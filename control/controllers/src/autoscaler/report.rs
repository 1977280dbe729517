//! Collects the status and the Events of one sync.

use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition as Condition,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use serde::Serialize;
use serde_json::json;

use super::metrics::MetricStatus;
use super::{KIND, NAME};
use crate::plan::{Plan, Step};

#[derive(Clone, Copy)]
pub(super) enum ConditionType {
    AbleToScale,
    ScalingActive,
    ScalingLimited,
    /// Tells the autoscaler's zero replicas from a user's, which turn it off.
    ScaledToZero,
}

impl ConditionType {
    fn name(self) -> &'static str {
        match self {
            Self::AbleToScale => "AbleToScale",
            Self::ScalingActive => "ScalingActive",
            Self::ScalingLimited => "ScalingLimited",
            Self::ScaledToZero => "ScaledToZero",
        }
    }

    /// Returns the stored condition of this type if it has this status.
    pub(super) fn stored(
        self,
        autoscaler: &HorizontalPodAutoscaler,
        status: ConditionStatus,
    ) -> Option<&Condition> {
        stored_conditions(autoscaler)
            .iter()
            .find(|old| old.type_ == self.name() && old.status == status.name())
    }
}

/// The fields to write. Those that are `None` stay, and so do conditions that are not set.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    observed_generation: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current_replicas: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current_metrics: Option<Vec<MetricStatus>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub desired_replicas: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_scale_time: Option<Time>,
    conditions: Vec<Condition>,
}

pub(super) struct Report<'a> {
    autoscaler: &'a HorizontalPodAutoscaler,
    now: Timestamp,
    pub status: Status,
    events: Vec<Step>,
}

fn stored_conditions(autoscaler: &HorizontalPodAutoscaler) -> &[Condition] {
    autoscaler
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default()
}

impl<'a> Report<'a> {
    pub(super) fn new(autoscaler: &'a HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let status = Status {
            observed_generation: autoscaler.metadata.generation,
            conditions: stored_conditions(autoscaler).to_vec(),
            ..Status::default()
        };
        Self {
            autoscaler,
            now,
            status,
            events: Vec::new(),
        }
    }

    pub(super) fn set(
        &mut self,
        kind: ConditionType,
        is_true: bool,
        reason: &str,
        message: impl Into<String>,
    ) {
        let status = ConditionStatus::from(is_true);
        let old = kind.stored(self.autoscaler, status);
        let since = old
            .and_then(|old| old.last_transition_time.clone())
            .unwrap_or_else(|| object::time(self.now));
        let condition = Condition {
            type_: kind.name().to_owned(),
            status: status.name().to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.into()),
            last_transition_time: Some(since),
            observed_generation: None,
        };

        let all = &mut self.status.conditions;
        match all.iter_mut().find(|old| old.type_ == kind.name()) {
            Some(old) => *old = condition,
            None => all.push(condition),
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
    pub(super) fn after(self, mut plan: Plan) -> Plan {
        let stored = json!(self.autoscaler.status);
        if let Some(patch) = object::status_patch(&stored, json!(self.status)) {
            plan.patch_status(&KIND, self.autoscaler, patch);
            plan.then(self.events);
        }
        plan
    }
}
