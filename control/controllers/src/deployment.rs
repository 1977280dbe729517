//! The Deployment controller: one ReplicaSet for each revision of the pod template, and rollouts
//! from one to the next.
//!
//! [`rollout`] decides the sizes, [`revisions`] finds and creates the ReplicaSets, [`mod@status`]
//! reports.

mod revisions;
mod rollout;
mod status;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::{Action, Failure, Propagation};
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::selector::LabelSelector;
use kontiki_rules::events::EventRecord;
use kontiki_schema::typed::metadata;
use serde_json::{Value, json};

use self::revisions::Revisions;
use self::rollout::{Goal, Set, Sizes, Strategy};
use self::status::Start;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, EventText, OutcomeEvents, Plan, Step};
use super::pods::{self, Rounding};

#[derive(Debug)]
pub(crate) struct Deployments;

const COMPONENT: &str = "deployment-controller";
const KIND: Resource = Resource::DEPLOYMENT;

impl Controller for Deployments {
    fn name(&self) -> &'static str {
        COMPONENT
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Deployment(change) => keys.push(change.object().key()),
            Changed::ReplicaSet(change) => {
                keys.extend(
                    change
                        .old
                        .iter()
                        .chain(&change.new)
                        .filter_map(|set| set.controlled_by(&KIND)),
                );
                if let Some(orphan) = change.new.as_ref().filter(|set| set.controller().is_none()) {
                    let deployments = cluster.deployments.selecting(orphan.as_ref());
                    keys.extend(
                        deployments
                            .filter(|it| selects(selector(it).as_ref(), orphan))
                            .map(|it| it.key()),
                    );
                }
            }
            // A Recreate rollout waits for the last old pod.
            Changed::Pod(change) if change.new.is_none() => {
                let set = change.object().controlled_by(&Resource::REPLICA_SET);
                let set = set.and_then(|key| cluster.replica_sets.get(&key));
                keys.extend(set.and_then(|set| set.controlled_by(&KIND)));
            }
            _ => {}
        }
    }

    fn can_wait(&self, changed: &Changed) -> bool {
        match changed {
            Changed::Deployment(change) => {
                !change.alters(|deployment| deployment.metadata.generation)
            }
            Changed::ReplicaSet(change) => !change.alters(|set| set.metadata.generation),
            _ => true,
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, attempt: &Attempt, now: Timestamp) -> Plan {
        match cluster.deployments.get(key) {
            Some(deployment) => sync(cluster, deployment, attempt, now),
            None => Plan::nothing(),
        }
    }
}

fn sync(cluster: &Cluster, deployment: &Deployment, attempt: &Attempt, now: Timestamp) -> Plan {
    let (owned, claims) = sets(cluster, deployment);
    if !claims.is_empty() && !deployment.is_terminating() {
        // An orphan may have the current template, so that no new ReplicaSet is needed.
        let mut plan = Plan::nothing();
        plan.claim(&KIND, deployment, claims);
        return plan;
    }

    let sets = Revisions::of(deployment, owned);
    let goal = goal(deployment);
    let mut plan = Plan::nothing();
    if !deployment.is_terminating() {
        let steps = roll(cluster, deployment, &sets, &goal);
        // In a foreground deletion, the cache may show that the ReplicaSet is gone before it shows
        // that the Deployment terminates. A new one would outlive the deletion of the dependents.
        if steps
            .iter()
            .any(|step| matches!(step.action, Action::Create { .. }))
        {
            let target = object::target(&KIND, deployment);
            let uid = deployment.uid().to_owned();
            plan.then([Action::RequireLive { target, uid }.into()]);
        }
        plan.then(steps);
        plan.then(prune_history(deployment, &sets, &goal));
    }

    let start = plan.actions().find_map(|action| match action {
        Action::Create { object, .. } => Some(Start::CreatesSet(metadata(object).name())),
        Action::Patch { target, .. } if target.resource == KIND => Some(Start::RecordsRevision),
        _ => None,
    });
    let (mut status, deadline) = status::status(deployment, &sets, &goal, attempt, start, now);
    if matches!(start, Some(Start::CreatesSet(_))) {
        // A Deployment has no count until its first collision, and a zero would be stored.
        let collisions = revisions::new_name(cluster, deployment).collisions;
        if collisions != 0 {
            status.collision_count = Some(collisions);
        }
    }

    if let Some(patch) = object::status_patch(&json!(deployment.status), json!(status)) {
        match revision_patch(&mut plan) {
            Some(both) => both["status"] = patch,
            None => {
                plan.patch_status(&KIND, deployment, patch);
                if matches!(attempt.last, Some(Failure::Rejected { .. })) {
                    // The status goes first, because another rejection would end the plan.
                    plan.batches.rotate_right(1);
                }
            }
        }
    }

    if let Some(at) = deadline {
        plan.wake(at);
    }
    plan
}

/// The write of the Deployment's revision. The status joins it: a second write would conflict, and
/// the start of a rollout must not get lost.
fn revision_patch(plan: &mut Plan) -> Option<&mut Value> {
    let mut steps = plan.batches.iter_mut().flatten();
    steps.find_map(|step| match &mut step.action {
        Action::Patch { target, patch, .. } if target.resource == KIND => Some(patch),
        _ => None,
    })
}

fn selector(deployment: &Deployment) -> Option<LabelSelector> {
    LabelSelector::of_object(&deployment.spec.selector).filter(|selector| !selector.is_empty())
}

fn selects(selector: Option<&LabelSelector>, set: &ReplicaSet) -> bool {
    selector.is_some_and(|selector| selector.matches(|key| set.label(key)))
}

/// The Deployment's ReplicaSets, and the writes that adopt matching orphans and release sets that
/// no longer match.
fn sets(cluster: &Cluster, deployment: &Deployment) -> (Vec<Arc<ReplicaSet>>, Vec<Step>) {
    let selector = selector(deployment);
    let us = object::controller_reference(&KIND, deployment);
    let is_selected = |set: &ReplicaSet| selects(selector.as_ref(), set);

    let mut owned = Vec::new();
    let mut claims = Vec::new();
    for set in cluster
        .replica_sets
        .claimable(deployment, selector.as_ref())
    {
        let others = set.owners().iter().filter(|owner| owner.uid != us.uid);
        let own_by =
            |owners: Vec<_>| patch(set, json!({"metadata": {"ownerReferences": owners}})).into();
        match set.controller() {
            Some(owner) if owner.uid == us.uid && is_selected(set) => owned.push(Arc::clone(set)),
            Some(owner) if owner.uid == us.uid => claims.push(own_by(others.collect())),
            None if !set.is_terminating() && is_selected(set) => {
                claims.push(own_by(others.chain([&us]).collect()))
            }
            Some(_) | None => {}
        }
    }
    (owned, claims)
}

/// Whether old pods end before new ones start.
pub(crate) fn is_recreating(deployment: &Deployment) -> bool {
    let strategy = deployment.spec.strategy.as_ref();
    strategy.and_then(|strategy| strategy.type_.as_deref()) == Some("Recreate")
}

fn goal(deployment: &Deployment) -> Goal {
    let spec = &deployment.spec;
    let replicas = i64::from(spec.replicas.unwrap_or(1));
    let given = spec.strategy.as_ref();
    let strategy = if is_recreating(deployment) {
        Strategy::Recreate
    } else {
        Strategy::RollingUpdate
    };
    let rolling = match strategy {
        Strategy::RollingUpdate => given.and_then(|given| given.rolling_update.as_ref()),
        Strategy::Recreate => None,
    };

    let max_surge = pods::part_of(
        rolling.and_then(|rolling| rolling.max_surge.as_ref()),
        replicas,
        Rounding::Up,
    );
    let mut max_unavailable = pods::part_of(
        rolling.and_then(|rolling| rolling.max_unavailable.as_ref()),
        replicas,
        Rounding::Down,
    );
    if max_surge == 0 && max_unavailable == 0 && strategy == Strategy::RollingUpdate {
        // Percentages may round to nothing, and then nothing would ever happen.
        max_unavailable = 1;
    }

    let is_paused = spec.paused.unwrap_or(false);
    Goal {
        replicas,
        max_surge,
        max_unavailable: max_unavailable.min(replicas),
        strategy,
        is_paused,
    }
}

/// Creates the new ReplicaSet, or scales the existing ones.
fn roll(cluster: &Cluster, deployment: &Deployment, sets: &Revisions, goal: &Goal) -> Vec<Step> {
    let old: Vec<Set> = sets.old.iter().map(|set| size(cluster, set)).collect();
    let new = sets
        .new
        .as_ref()
        .map(|set| size(cluster, set))
        .unwrap_or_default();
    let Sizes {
        old: old_sizes,
        new: new_size,
    } = rollout::next(goal, &old, &new, sets.new.is_some());

    let mut steps: Vec<Step> = sets
        .old
        .iter()
        .zip(old_sizes)
        .filter_map(|(set, size)| scale(deployment, set, size, goal))
        .flatten()
        .collect();

    let annotations = revisions::annotations(deployment, sets, goal);
    match &sets.new {
        Some(set) => {
            let is_current = annotations
                .iter()
                .all(|(name, value)| set.annotation(name) == Some(value));
            let min_ready = deployment.spec.min_ready_seconds;
            if let Some(scaled) = scale(deployment, set, new_size, goal) {
                steps.extend(scaled);
            } else if !is_current
                || set.spec.min_ready_seconds.unwrap_or(0) != min_ready.unwrap_or(0)
            {
                let wanted = json!({"metadata": {"annotations": annotations}, "spec": {"minReadySeconds": min_ready}});
                steps.push(patch(set, wanted).into());
            }
        }
        // Recreate makes the new set only once the old pods are gone.
        None if goal.is_paused
            || (goal.strategy == Strategy::Recreate && new_size == 0 && goal.replicas > 0) => {}
        None if pods::can_create(cluster, deployment.namespace()) => {
            steps.push(create(cluster, deployment, new_size, &annotations));
        }
        None => {}
    }

    let number = sets.number().to_string();
    if sets.new.is_some() && deployment.annotation(revisions::REVISION) != Some(&number) {
        let wanted = json!({"metadata": {"annotations": {revisions::REVISION: number}}});
        // As upstream: through the object itself, an annotation would count as a new generation.
        let subresource = Some("status");
        steps.push(object::patch(&KIND, deployment, subresource, wanted).into());
    }
    steps
}

fn size(cluster: &Cluster, set: &ReplicaSet) -> Set {
    let available = set
        .status
        .as_ref()
        .and_then(|status| status.available_replicas)
        .unwrap_or(0);
    let pods = cluster
        .pods
        .owned_by(set)
        .filter(|pod| !pods::is_finished(pod));
    let (desired, allowed) = revisions::scaled_for(set);
    Set {
        size: i64::from(set.spec.replicas.unwrap_or(1)),
        available: available.into(),
        pods: i64::try_from(pods.count()).unwrap_or(i64::MAX),
        desired,
        allowed,
    }
}

fn create(
    cluster: &Cluster,
    deployment: &Deployment,
    size: i64,
    annotations: &std::collections::BTreeMap<String, String>,
) -> Step {
    let name = revisions::new_name(cluster, deployment);
    let object = revisions::new_set(deployment, &name, size, annotations);

    let outcome_events = OutcomeEvents {
        about: object::reference(&KIND, deployment),
        component: COMPONENT,
        success: (size > 0).then(|| EventText::new("ScalingReplicaSet", "Created replica set ")),
        failure: Some(EventText::new(
            "ReplicaSetCreateError",
            "Failed to create new replica set: ",
        )),
    };
    let action = Action::Create {
        resource: Resource::REPLICA_SET,
        namespace: deployment.namespace().to_owned(),
        object,
    };
    Step {
        action,
        outcome_events: Some(outcome_events),
    }
}

/// Scales a ReplicaSet, and records for how many replicas. Until then, the rollout waits, even if
/// the size stays.
fn scale(deployment: &Deployment, set: &ReplicaSet, size: i64, goal: &Goal) -> Option<Vec<Step>> {
    let current = i64::from(set.spec.replicas.unwrap_or(1));
    if current == size {
        let is_stale = size > 0
            && revisions::scaled_for(set)
                .0
                .is_some_and(|desired| desired != goal.replicas);
        let record = || json!({"metadata": {"annotations": revisions::scale_annotations(goal)}});
        return is_stale.then(|| vec![patch(set, record()).into()]);
    }

    let direction = if size > current { "up" } else { "down" };
    let event = EventRecord {
        about: object::reference(&KIND, deployment),
        component: COMPONENT,
        warning: false,
        reason: "ScalingReplicaSet",
        message: format!(
            "Scaled {direction} replica set {} from {current} to {size}",
            set.name()
        ),
    };
    let wanted = json!({"metadata": {"annotations": revisions::scale_annotations(goal)}, "spec": {"replicas": size}});
    Some(vec![patch(set, wanted).into(), event.into()])
}

fn patch(set: &ReplicaSet, patch: serde_json::Value) -> Action {
    object::patch(&Resource::REPLICA_SET, set, None, patch)
}

/// Deletes the oldest empty ReplicaSets beyond the history limit, once the rollout is complete.
fn prune_history(deployment: &Deployment, sets: &Revisions, goal: &Goal) -> Vec<Step> {
    let limit = deployment.spec.revision_history_limit.unwrap_or(10);
    let available = sets
        .new
        .as_ref()
        .and_then(|set| set.status.as_ref()?.available_replicas)
        .unwrap_or(0);
    if !goal.is_paused && i64::from(available) < goal.replicas {
        return Vec::new();
    }

    let is_empty = |set: &&Arc<ReplicaSet>| {
        // A status of an older generation may not count all pods yet.
        let current = set
            .status
            .as_ref()
            .filter(|status| status.observed_generation >= set.metadata.generation);
        set.spec.replicas == Some(0) && current.is_some_and(|status| status.replicas == 0)
    };
    let mut oldest: Vec<&Arc<ReplicaSet>> = sets
        .old
        .iter()
        .filter(|set| !set.is_terminating())
        .collect();
    let surplus = oldest
        .len()
        .saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
    oldest.sort_by_key(|set| revisions::revision(set.as_ref()));

    let delete = |set: &Arc<ReplicaSet>| -> Step {
        Action::Delete {
            target: object::target(&Resource::REPLICA_SET, set.as_ref()),
            uid: set.uid().to_owned(),
            resource_version: Some(set.resource_version().to_owned()),
            grace_period_s: None,
            propagation: Some(Propagation::Background),
        }
        .into()
    };
    oldest
        .into_iter()
        .take(surplus)
        .filter(is_empty)
        .map(delete)
        .collect()
}

#[cfg(test)]
mod tests;
