//! The status of a Deployment: counts, and the conditions that `kubectl rollout status` waits for.

use std::time::Duration;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, ReplicaSetStatus};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Failure;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use serde_json::{Value, json};

use super::revisions::Revisions;
use super::rollout::Goal;
use crate::plan::Attempt;

/// The writes with which a rollout begins.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Start<'a> {
    CreatesSet(&'a str),
    RecordsRevision,
}

/// The wanted status, and when a rollout without progress times out.
pub(crate) fn status(
    deployment: &Deployment,
    sets: &Revisions,
    goal: &Goal,
    attempt: &Attempt,
    start: Option<Start<'_>>,
    now: Timestamp,
) -> (Value, Option<Timestamp>) {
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

    let mut status = json!({
        "observedGeneration": deployment.metadata.generation,
        "replicas": sum(&|status| status.replicas),
        "updatedReplicas": updated,
        "readyReplicas": sum(&|status| status.ready_replicas.unwrap_or(0)),
        "availableReplicas": available,
        "unavailableReplicas": (wanted - available).max(0),
        "terminatingReplicas": sum(&|status| status.terminating_replicas.unwrap_or(0)),
        "collisionCount": deployment.status.as_ref().and_then(|status| status.collision_count),
    });

    let mut conditions = Conditions::of(deployment, now);
    if available >= goal.replicas - goal.max_unavailable {
        conditions.set(
            "Available",
            "True",
            "MinimumReplicasAvailable",
            "Deployment has minimum availability.",
        );
    } else {
        let why = "Deployment does not have minimum availability.";
        conditions.set("Available", "False", "MinimumReplicasUnavailable", why);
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
            Some((reason, message)) => conditions.set("ReplicaFailure", "True", &reason, &message),
            None => conditions.remove("ReplicaFailure"),
        }
    }

    status["conditions"] = conditions.list.into();
    (status, deadline)
}

/// Sets the condition `Progressing`.
fn progress(
    deployment: &Deployment,
    sets: &Revisions,
    goal: &Goal,
    status: &Value,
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
        conditions.remove("Progressing");
        return None;
    };

    let reason = conditions.reason("Progressing");
    if goal.is_paused {
        // Pausing must not hide that the rollout has timed out.
        if reason != "ProgressDeadlineExceeded" {
            conditions.set(
                "Progressing",
                "Unknown",
                "DeploymentPaused",
                "Deployment is paused",
            );
        }
        return None;
    }
    if reason == "DeploymentPaused" {
        conditions.set(
            "Progressing",
            "Unknown",
            "DeploymentResumed",
            "Deployment is resumed",
        );
    }

    let what = match &sets.new {
        Some(set) => format!("ReplicaSet {:?}", set.name()),
        None => format!("Deployment {:?}", deployment.name()),
    };
    let count = |field: &str| status[field].as_i64().unwrap_or(0);
    let is_complete = ["updatedReplicas", "replicas", "availableReplicas"]
        .iter()
        .all(|f| count(f) == goal.replicas);
    let success = format!("{what} has successfully progressed.");
    // Only the message names the finished rollout. The first status of the next may have been lost.
    let is_reported = conditions
        .find("Progressing")
        .is_some_and(|found| found["message"] == success);
    if is_complete {
        if !is_reported {
            conditions.refresh("Progressing", "True", "NewReplicaSetAvailable", &success);
        }
        return None;
    }

    // A finished rollout stays finished while pods come and go. As upstream, the next one begins
    // only with its ReplicaSet, for which `Recreate` waits.
    let stays_finished = match sets.new {
        Some(_) => is_reported && count("updatedReplicas") == count("replicas"),
        None => start.is_none(),
    };
    if reason == "NewReplicaSetAvailable" && stays_finished {
        return None;
    }

    if let (None, Some(Failure::Rejected { message, .. })) = (&sets.new, &attempt.last) {
        conditions.set("Progressing", "False", "ReplicaSetCreateError", message);
        return None;
    }

    let before = deployment.status.as_ref();
    let old = |of: Option<i32>| i64::from(of.unwrap_or(0));
    let has_progressed = before.is_none_or(|before| {
        count("updatedReplicas") > old(before.updated_replicas)
            || count("readyReplicas") > old(before.ready_replicas)
            || count("availableReplicas") > old(before.available_replicas)
            || count("replicas") - count("updatedReplicas")
                < old(before.replicas) - old(before.updated_replicas)
    });

    // The first status of this rollout may have been lost, and the counts may equal the old ones.
    let is_outdated = start == Some(Start::RecordsRevision)
        && sets
            .new
            .as_ref()
            .is_some_and(|set| !conditions.mentions("Progressing", set.name()));
    if let Some(Start::CreatesSet(name)) = start {
        // The time-out of the previous rollout must not be reported for this generation.
        let message = format!("Created new replica set {name:?}");
        conditions.refresh("Progressing", "True", "NewReplicaSetCreated", &message);
    } else if has_progressed
        || is_outdated
        || matches!(
            reason.as_str(),
            "" | "NewReplicaSetAvailable" | "ReplicaSetCreateError"
        )
    {
        conditions.refresh(
            "Progressing",
            "True",
            "ReplicaSetUpdated",
            &format!("{what} is progressing."),
        );
    }

    let limit = Duration::from_secs(u64::try_from(deadline_s).unwrap_or(0));
    let updated_at = conditions.updated_at("Progressing")?;
    let deadline = updated_at.checked_add(limit).ok()?;
    if deadline > conditions.now {
        return Some(deadline);
    }

    conditions.set(
        "Progressing",
        "False",
        "ProgressDeadlineExceeded",
        &format!("{what} has timed out progressing."),
    );
    None
}

/// Reason and message of a ReplicaSet that cannot create its pods; the new one's first.
fn replica_failure(sets: &Revisions) -> Option<(String, String)> {
    let failure = |set: &ReplicaSet| {
        let conditions = set.status.as_ref()?.conditions.as_ref()?;
        let failure = conditions
            .iter()
            .find(|condition| condition.type_.as_deref() == Some("ReplicaFailure"))?;
        Some((
            failure.reason.clone().unwrap_or_default(),
            failure.message.clone().unwrap_or_default(),
        ))
    };
    sets.new
        .iter()
        .chain(&sets.old)
        .find_map(|set| failure(set))
}

struct Conditions {
    list: Vec<Value>,
    now: Timestamp,
}

impl Conditions {
    fn of(deployment: &Deployment, now: Timestamp) -> Self {
        let stored = json!(
            deployment
                .status
                .as_ref()
                .and_then(|status| status.conditions.as_ref())
        );
        Self {
            list: stored.as_array().cloned().unwrap_or_default(),
            now,
        }
    }

    fn find(&self, kind: &str) -> Option<&Value> {
        self.list.iter().find(|condition| condition["type"] == kind)
    }

    fn reason(&self, kind: &str) -> String {
        self.find(kind)
            .and_then(|found| found["reason"].as_str())
            .unwrap_or_default()
            .to_owned()
    }

    fn mentions(&self, kind: &str, name: &str) -> bool {
        let message = self.find(kind).and_then(|found| found["message"].as_str());
        message.is_some_and(|message| message.contains(name))
    }

    fn updated_at(&self, kind: &str) -> Option<Timestamp> {
        self.find(kind)?["lastUpdateTime"].as_str()?.parse().ok()
    }

    /// Leaves a condition with the same status and reason as it is.
    fn set(&mut self, kind: &str, status: &str, reason: &str, message: &str) {
        let is_same = |found: &Value| found["status"] == status && found["reason"] == reason;
        if !self.find(kind).is_some_and(is_same) {
            self.refresh(kind, status, reason, message);
        }
    }

    fn refresh(&mut self, kind: &str, status: &str, reason: &str, message: &str) {
        let now = json!(object::time(self.now));
        let since = self
            .find(kind)
            .filter(|found| found["status"] == status)
            .map(|f| f["lastTransitionTime"].clone());
        let condition = json!({
            "type": kind, "status": status, "reason": reason, "message": message,
            "lastUpdateTime": now, "lastTransitionTime": since.unwrap_or_else(|| now.clone()),
        });

        match self
            .list
            .iter_mut()
            .find(|condition| condition["type"] == kind)
        {
            Some(found) => *found = condition,
            None => self.list.push(condition),
        }
    }

    fn remove(&mut self, kind: &str) {
        self.list.retain(|condition| condition["type"] != kind);
    }
}
