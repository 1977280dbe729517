//! The status of a Deployment: counts, and the conditions that `kubectl rollout status` waits for.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{
    Deployment, DeploymentCondition, ReplicaSetCondition, ReplicaSetStatus,
};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Failure;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use serde::Serialize;

use super::revisions::Revisions;
use super::rollout::Goal;
use crate::plan::Attempt;

/// The writes with which a rollout begins.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Start<'a> {
    CreatesSet(&'a str),
    RecordsRevision,
}

/// The status that a sync writes. It is a merge patch, in which a `None` removes its field.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WantedStatus {
    observed_generation: Option<i64>,
    replicas: i64,
    updated_replicas: i64,
    ready_replicas: i64,
    available_replicas: i64,
    unavailable_replicas: i64,
    terminating_replicas: i64,
    pub collision_count: Option<i32>,
    conditions: Vec<DeploymentCondition>,
}

#[derive(Clone, Copy)]
enum ConditionType {
    Available,
    Progressing,
    ReplicaFailure,
}

impl ConditionType {
    fn name(self) -> &'static str {
        match self {
            Self::Available => "Available",
            Self::Progressing => "Progressing",
            Self::ReplicaFailure => "ReplicaFailure",
        }
    }

    fn is_of(self, condition: &DeploymentCondition) -> bool {
        condition.type_.as_deref() == Some(self.name())
    }
}

/// The state of a rollout, which is stored as the reason of the condition `Progressing`.
#[derive(Clone, Copy)]
enum Progress {
    Created,
    CreationFailed,
    Updated,
    Complete,
    Paused,
    Resumed,
    TimedOut,
}

impl Progress {
    fn reason(self) -> &'static str {
        match self {
            Self::Created => "NewReplicaSetCreated",
            Self::CreationFailed => "ReplicaSetCreateError",
            Self::Updated => "ReplicaSetUpdated",
            Self::Complete => "NewReplicaSetAvailable",
            Self::Paused => "DeploymentPaused",
            Self::Resumed => "DeploymentResumed",
            Self::TimedOut => "ProgressDeadlineExceeded",
        }
    }

    fn status(self) -> ConditionStatus {
        match self {
            Self::Created | Self::Updated | Self::Complete => ConditionStatus::True,
            Self::CreationFailed | Self::TimedOut => ConditionStatus::False,
            Self::Paused | Self::Resumed => ConditionStatus::Unknown,
        }
    }
}

/// The wanted status, and when a rollout without progress times out.
pub(crate) fn status(
    deployment: &Deployment,
    sets: &Revisions,
    goal: &Goal,
    attempt: &Attempt,
    start: Option<Start<'_>>,
    now: Timestamp,
) -> (WantedStatus, Option<Timestamp>) {
    let sum = |of: &dyn Fn(&ReplicaSetStatus) -> i32| -> i64 {
        sets.all()
            .filter_map(|set| set.status.as_ref())
            .map(|status| i64::from(of(status)))
            .sum()
    };
    let available = sum(&|status| status.available_replicas.unwrap_or(0));
    let wanted: i64 = sets
        .all()
        .map(|set| i64::from(set.spec.replicas.unwrap_or(1)))
        .sum();
    let updated = sets
        .new
        .as_ref()
        .and_then(|set| set.status.as_ref())
        .map_or(0, |status| status.replicas);

    let mut status = WantedStatus {
        observed_generation: deployment.metadata.generation,
        replicas: sum(&|status| status.replicas),
        updated_replicas: updated.into(),
        ready_replicas: sum(&|status| status.ready_replicas.unwrap_or(0)),
        available_replicas: available,
        unavailable_replicas: (wanted - available).max(0),
        terminating_replicas: sum(&|status| status.terminating_replicas.unwrap_or(0)),
        collision_count: deployment
            .status
            .as_ref()
            .and_then(|status| status.collision_count),
        conditions: Vec::new(),
    };

    let mut conditions = Conditions::of(deployment, now);
    if available >= goal.replicas - goal.max_unavailable {
        conditions.set(
            ConditionType::Available,
            ConditionStatus::True,
            "MinimumReplicasAvailable",
            "Deployment has minimum availability.",
        );
    } else {
        let why = "Deployment does not have minimum availability.";
        conditions.set(
            ConditionType::Available,
            ConditionStatus::False,
            "MinimumReplicasUnavailable",
            why,
        );
    }

    let deadline = progress(
        deployment,
        sets,
        goal,
        &status,
        attempt,
        start,
        &mut conditions,
    );
    // As upstream, only a rollout reports the failures of its ReplicaSets.
    if !goal.is_paused && !deployment.is_terminating() {
        match replica_failure(sets) {
            Some(failure) => conditions.set(
                ConditionType::ReplicaFailure,
                ConditionStatus::True,
                failure.reason.as_deref().unwrap_or_default(),
                failure.message.as_deref().unwrap_or_default(),
            ),
            None => conditions.remove(ConditionType::ReplicaFailure),
        }
    }

    status.conditions = conditions.list;
    (status, deadline)
}

/// Sets the condition `Progressing`.
fn progress(
    deployment: &Deployment,
    sets: &Revisions,
    goal: &Goal,
    status: &WantedStatus,
    attempt: &Attempt,
    start: Option<Start<'_>>,
    conditions: &mut Conditions,
) -> Option<Timestamp> {
    if deployment.is_terminating() {
        return None;
    }

    // `i32::MAX` is upstream's value for no deadline.
    let deadline_s = deployment
        .spec
        .progress_deadline_seconds
        .filter(|seconds| *seconds != i32::MAX);
    let Some(deadline_s) = deadline_s else {
        conditions.remove(ConditionType::Progressing);
        return None;
    };

    let reason = conditions.progress_reason();
    let was = |progress: Progress| reason == progress.reason();
    if goal.is_paused {
        // Pausing must not hide that the rollout has timed out.
        if !was(Progress::TimedOut) {
            conditions.set_progress(Progress::Paused, "Deployment is paused");
        }
        return None;
    }
    if was(Progress::Paused) {
        conditions.set_progress(Progress::Resumed, "Deployment is resumed");
    }

    let what = match &sets.new {
        Some(set) => format!("ReplicaSet {:?}", set.name()),
        None => format!("Deployment {:?}", deployment.name()),
    };
    let counts = [
        status.updated_replicas,
        status.replicas,
        status.available_replicas,
    ];
    let is_complete = counts == [goal.replicas; 3];
    let success = format!("{what} has successfully progressed.");
    // Only the message names the finished rollout. The first status of the next may have been lost.
    let is_reported = conditions.progress_message() == Some(success.as_str());
    if is_complete {
        if !is_reported {
            conditions.refresh_progress(Progress::Complete, &success);
        }
        return None;
    }

    // A finished rollout stays finished while pods come and go. As upstream, the next one begins
    // only with its ReplicaSet, for which `Recreate` waits.
    let stays_finished = match sets.new {
        Some(_) => is_reported && status.updated_replicas == status.replicas,
        None => start.is_none(),
    };
    if was(Progress::Complete) && stays_finished {
        return None;
    }

    if let (None, Some(Failure::Rejected { message, .. })) = (&sets.new, &attempt.last) {
        conditions.set_progress(Progress::CreationFailed, message);
        return None;
    }

    let before = deployment.status.as_ref();
    let old = |of: Option<i32>| i64::from(of.unwrap_or(0));
    let has_progressed = before.is_none_or(|before| {
        status.updated_replicas > old(before.updated_replicas)
            || status.ready_replicas > old(before.ready_replicas)
            || status.available_replicas > old(before.available_replicas)
            || status.replicas - status.updated_replicas
                < old(before.replicas) - old(before.updated_replicas)
    });

    // The first status of this rollout may have been lost, and the counts may equal the old ones.
    let is_outdated = start == Some(Start::RecordsRevision)
        && sets.new.as_ref().is_some_and(|set| {
            conditions
                .progress_message()
                .is_none_or(|message| !message.contains(set.name()))
        });
    if let Some(Start::CreatesSet(name)) = start {
        // The time-out of the previous rollout must not be reported for this generation.
        let message = format!("Created new replica set {name:?}");
        conditions.refresh_progress(Progress::Created, &message);
    } else if has_progressed
        || is_outdated
        || reason.is_empty()
        || was(Progress::Complete)
        || was(Progress::CreationFailed)
    {
        conditions.refresh_progress(Progress::Updated, &format!("{what} is progressing."));
    }

    let limit = Duration::from_secs(u64::try_from(deadline_s).unwrap_or(0));
    let progressing = conditions.find(ConditionType::Progressing)?;
    let updated_at = progressing.last_update_time.as_ref()?.0;
    let deadline = updated_at.checked_add(limit).ok()?;
    if deadline > conditions.now {
        return Some(deadline);
    }

    conditions.set_progress(
        Progress::TimedOut,
        &format!("{what} has timed out progressing."),
    );
    None
}

/// The condition of a ReplicaSet that cannot create its pods; the new one's first.
fn replica_failure(sets: &Revisions) -> Option<&ReplicaSetCondition> {
    let all = sets.new.iter().chain(&sets.old);
    let conditions = all.filter_map(|set| set.status.as_ref()?.conditions.as_ref());
    let wanted = ConditionType::ReplicaFailure.name();
    conditions
        .flatten()
        .find(|condition| condition.type_.as_deref() == Some(wanted))
}

struct Conditions {
    list: Vec<DeploymentCondition>,
    now: Timestamp,
}

impl Conditions {
    fn of(deployment: &Deployment, now: Timestamp) -> Self {
        let status = deployment.status.as_ref();
        let list = status.and_then(|status| status.conditions.clone());
        Self {
            list: list.unwrap_or_default(),
            now,
        }
    }

    fn find(&self, kind: ConditionType) -> Option<&DeploymentCondition> {
        self.list.iter().find(|condition| kind.is_of(condition))
    }

    fn progress_reason(&self) -> String {
        let found = self.find(ConditionType::Progressing);
        found
            .and_then(|found| found.reason.clone())
            .unwrap_or_default()
    }

    fn progress_message(&self) -> Option<&str> {
        self.find(ConditionType::Progressing)?.message.as_deref()
    }

    fn set_progress(&mut self, progress: Progress, message: &str) {
        let kind = ConditionType::Progressing;
        self.set(kind, progress.status(), progress.reason(), message);
    }

    fn refresh_progress(&mut self, progress: Progress, message: &str) {
        let kind = ConditionType::Progressing;
        self.refresh(kind, progress.status(), progress.reason(), message);
    }

    /// Returns the condition of this type if it has this status.
    fn with_status(
        &self,
        kind: ConditionType,
        status: ConditionStatus,
    ) -> Option<&DeploymentCondition> {
        self.find(kind)
            .filter(|found| found.status.as_deref() == Some(status.name()))
    }

    /// Leaves a condition with the same status and reason as it is.
    fn set(&mut self, kind: ConditionType, status: ConditionStatus, reason: &str, message: &str) {
        let same = self.with_status(kind, status);
        if same.is_none_or(|same| same.reason.as_deref() != Some(reason)) {
            self.refresh(kind, status, reason, message);
        }
    }

    fn refresh(
        &mut self,
        kind: ConditionType,
        status: ConditionStatus,
        reason: &str,
        message: &str,
    ) {
        let now = Some(object::time(self.now));
        let since = match self.with_status(kind, status) {
            Some(same) => same.last_transition_time.clone(),
            None => now.clone(),
        };
        let condition = DeploymentCondition {
            type_: Some(kind.name().to_owned()),
            status: Some(status.name().to_owned()),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_update_time: now,
            last_transition_time: since,
        };

        match self.list.iter_mut().find(|found| kind.is_of(found)) {
            Some(found) => *found = condition,
            None => self.list.push(condition),
        }
    }

    fn remove(&mut self, kind: ConditionType) {
        self.list.retain(|condition| !kind.is_of(condition));
    }
}
