//! ReplicationControllers and ReplicaSets: keep the desired number of pods running.
//!
//! Finished and terminating pods do not count, so a pod on a failed node is replaced once it is
//! marked for deletion. Pods without a controller that match the selector are adopted; owned pods
//! that no longer match are released.

mod owner;

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Failure;
use kontiki_informers::cache::Index;
use kontiki_informers::object;
use kontiki_informers::object::{Object, selects};
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::selector::LabelSelector;
use kontiki_schema::typed::apps_v1;
use serde::Serialize;
use serde_json::{Value, json};

pub(crate) use self::owner::Owner;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, OutcomeEvents, Plan, Step};
use super::pods;
use super::pods::names::Suffixes;

/// The controller of one of the kinds.
#[derive(Debug)]
pub(crate) struct Replication<K>(PhantomData<fn() -> K>);

impl<K> Default for Replication<K> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<K: Owner> Controller for Replication<K> {
    fn name(&self) -> &'static str {
        K::CONTROLLER
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        if let Some(change) = K::changed(changed) {
            keys.push(change.object().key());
        } else if let Changed::Pod(change) = changed
            && change.alters(counted_by)
        {
            for pod in change.old.iter().chain(&change.new) {
                owners_of::<K>(cluster, pod, keys);
            }
        }
    }

    fn can_wait(&self, changed: &Changed) -> bool {
        K::changed(changed).is_none_or(|change| !change.alters(|owner| owner.metadata().generation))
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, attempt: &Attempt, now: Timestamp) -> Plan {
        match K::all(cluster).get(key) {
            Some(owner) => sync(cluster, owner.as_ref(), attempt, now),
            None => Plan::nothing(),
        }
    }
}

/// All that decides whose pod this is, and how it is counted.
fn counted_by(pod: &Pod) -> impl PartialEq {
    let state = (
        pod.is_terminating(),
        pods::is_finished(pod),
        pods::is_ready(pod),
        pods::ready_since(pod),
    );
    (&pod.metadata.labels, pod.owners(), state)
}

/// The pod's controller, or for an orphan all owners that would adopt it.
fn owners_of<K: Owner>(cluster: &Cluster, pod: &Pod, keys: &mut Vec<Key>) {
    match pod.controller() {
        Some(owner) if owner.kind == K::KIND.kind => {
            keys.push(Key::new(pod.namespace(), &owner.name))
        }
        Some(_) => {}
        None => {
            let candidates = K::all(cluster).selecting(pod);
            keys.extend(
                candidates
                    .filter(|owner| matches(owner.selector().as_ref(), pod))
                    .map(|owner| owner.key()),
            );
        }
    }
}

fn matches(selector: Option<&LabelSelector>, pod: &Pod) -> bool {
    selector.is_some_and(|selector| selector.matches(|key| pod.label(key)))
}

/// The pods of an owner, and the writes that adopt or release some.
#[derive(Default)]
struct Claims {
    /// Including pods about to be adopted.
    active: Vec<Arc<Pod>>,
    terminating: usize,
    writes: Vec<Step>,
}

fn sync<K: Owner>(cluster: &Cluster, owner: &K, attempt: &Attempt, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let Claims {
        active,
        terminating,
        writes,
    } = claim(cluster, owner);
    plan.claim(&K::KIND, owner, writes);
    if let Some(at) = next_available(owner, &active, now) {
        plan.wake(at);
    }

    // The status comes before the pods, so that it is written even if their creation fails.
    let missing = owner.replicas() - i64::try_from(active.len()).unwrap_or(i64::MAX);
    let status = status(owner, &active, terminating, missing, attempt, now);
    if let Some(patch) = object::status_patch(&owner.status(), status) {
        plan.patch_status(&K::KIND, owner, patch);
    }

    if owner.is_terminating() {
        return plan;
    }
    if missing > 0 && pods::can_create(cluster, owner.namespace()) {
        plan.batches.extend(pods::slow_start(creations(
            cluster,
            owner,
            pods::per_sync(missing),
        )));
    } else if missing < 0 {
        plan.then(deletions(cluster, owner, active, pods::per_sync(-missing)));
    }
    plan
}

fn claim<K: Owner>(cluster: &Cluster, owner: &K) -> Claims {
    let mut claims = Claims::default();
    let us = object::controller_reference(&K::KIND, owner);
    let selector = owner.selector();
    for pod in cluster.pods.claimable(owner, selector.as_ref()) {
        let is_selected = matches(selector.as_ref(), pod);
        match pod.controller() {
            Some(current) if current.uid == owner.uid() && is_selected => {
                if pods::is_active(pod) {
                    claims.active.push(Arc::clone(pod));
                } else if !pods::is_finished(pod) {
                    claims.terminating += 1;
                }
            }
            Some(current) if current.uid == owner.uid() => {
                if !owner.is_terminating() {
                    claims.writes.push(pods::release(pod, owner.uid()).into());
                }
            }
            None if is_selected && pods::is_active(pod) && !owner.is_terminating() => {
                claims.writes.push(pods::adopt(pod, &us).into());
                claims.active.push(Arc::clone(pod));
            }
            Some(_) | None => {}
        }
    }
    claims
}

fn outcome_events<K: Owner>(owner: &K) -> OutcomeEvents {
    OutcomeEvents {
        about: object::reference(&K::KIND, owner),
        component: K::CONTROLLER,
        success: None,
        failure: None,
    }
}

fn creations<K: Owner>(cluster: &Cluster, owner: &K, count: usize) -> Vec<Step> {
    let Some(template) = owner.template() else {
        return Vec::new();
    };

    let namespace = owner.namespace();
    let suffixes = Suffixes::new(owner.name(), owner.uid());
    let seen = cluster.pods.recent_names(namespace, suffixes.prefix());
    let count = count.min(pods::copies_per_sync(template));
    let names = suffixes.fresh(seen, count, |name| pods::is_taken(cluster, namespace, name));

    names
        .iter()
        .map(|name| {
            let reference = object::controller_reference(&K::KIND, owner);
            pods::create(
                &pods::from_template(template, namespace, name, reference),
                outcome_events(owner),
            )
        })
        .collect()
}

fn deletions<K: Owner>(
    cluster: &Cluster,
    owner: &K,
    mut active: Vec<Arc<Pod>>,
    count: usize,
) -> Vec<Step> {
    // The other sets of a Deployment count too, so that a rollout keeps a pod on as many nodes as
    // it can. As upstream, nodes do not matter to a set without a controller.
    let mut related = Vec::new();
    if let Some(parent) = owner.controller() {
        related.clone_from(&active);
        let sets = K::all(cluster).by(&Index::Controller(parent.uid.clone()));
        for sibling in sets.filter(|set| set.uid() != owner.uid()) {
            let owned = cluster.pods.owned_by(sibling.as_ref());
            related.extend(owned.filter(|pod| pods::is_active(pod)).cloned());
        }
    }

    let pods_per_node = pods::per_node(&related);
    pods::sort_for_deletion(&mut active, &pods_per_node);
    active
        .iter()
        .take(count)
        .map(|pod| pods::delete(pod, outcome_events(owner)))
        .collect()
}

fn min_ready<K: Owner>(owner: &K) -> Duration {
    Duration::from_secs(u64::try_from(owner.min_ready_s()).unwrap_or(0))
}

fn next_available<K: Owner>(owner: &K, active: &[Arc<Pod>], now: Timestamp) -> Option<Timestamp> {
    active
        .iter()
        .filter_map(|p| pods::available_at(p, min_ready(owner)))
        .filter(|at| *at > now)
        .min()
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    replicas: usize,
    fully_labeled_replicas: usize,
    ready_replicas: usize,
    available_replicas: usize,
    observed_generation: Option<i64>,
    conditions: Vec<Value>,
    /// A ReplicationController's status has no such field.
    #[serde(skip_serializing_if = "Option::is_none")]
    terminating_replicas: Option<usize>,
}

fn status<K: Owner>(
    owner: &K,
    active: &[Arc<Pod>],
    terminating: usize,
    missing: i64,
    attempt: &Attempt,
    now: Timestamp,
) -> Value {
    let count = |test: &dyn Fn(&Pod) -> bool| active.iter().filter(|p| test(p)).count();
    let template_labels = owner
        .template()
        .and_then(|template| template.metadata.as_ref()?.labels.as_ref());
    let fully_labeled = |pod: &Pod| {
        template_labels.is_none_or(|l| l.is_empty() || selects(l, pod.metadata.labels.as_ref()))
    };

    json!(Status {
        replicas: active.len(),
        fully_labeled_replicas: count(&fully_labeled),
        ready_replicas: count(&pods::is_ready),
        available_replicas: count(&|pod| pods::is_available(pod, min_ready(owner), now)),
        observed_generation: owner.metadata().generation,
        conditions: conditions(owner, missing, attempt, now),
        terminating_replicas: (K::KIND == Resource::REPLICA_SET).then_some(terminating),
    })
}

/// Sets `ReplicaFailure` while the API rejects the creation or deletion of pods.
fn conditions<K: Owner>(owner: &K, missing: i64, attempt: &Attempt, now: Timestamp) -> Vec<Value> {
    // The conditions of a ReplicationController have the same fields.
    let stored = owner.status();
    let old = apps_v1::ReplicaSetStatus::of(&stored).conditions().iter();
    let (failures, others): (Vec<_>, Vec<_>) = old.partition(|old| old.type_() == "ReplicaFailure");
    let mut conditions: Vec<Value> = others.iter().map(|other| other.json().clone()).collect();

    let Some(failure) = attempt.last.as_ref().filter(|_| missing != 0) else {
        return conditions;
    };
    let reason = if missing > 0 {
        "FailedCreate"
    } else {
        "FailedDelete"
    };
    let known = failures.iter().find(|old| old.reason() == reason);

    match (known, failure) {
        // The first message stays, since a new one would be a write, and cause another sync. So
        // does the condition after a conflict, or two leaders would set and clear it in turn.
        (Some(known), _) => conditions.push(known.json().clone()),
        (None, Failure::Rejected { message, .. }) => conditions.push(json!({
            "type": "ReplicaFailure", "status": "True", "reason": reason, "message": message,
            "lastTransitionTime": object::time(now),
        })),
        (None, _) => {}
    }
    conditions
}

#[cfg(test)]
mod tests;
