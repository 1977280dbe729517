//! The StatefulSet controller: pods with a number, a stable name and their own volumes.
//!
//! [`identity`] names and builds the pods, [`claims`] their volumes, [`order`] decides what to do
//! next.

mod claims;
mod identity;
mod order;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::selector::LabelSelector;
use serde_json::{Value, json};

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};
use super::pods::{self, Phase};
use crate::revisions;
use crate::revisions::Revisions;

#[derive(Debug)]
pub(crate) struct StatefulSets;

const COMPONENT: &str = "statefulset-controller";
const KIND: Resource = Resource::STATEFUL_SET;

impl Controller for StatefulSets {
    fn name(&self) -> &'static str {
        COMPONENT
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::StatefulSet(change) => keys.push(change.object().key()),
            Changed::ControllerRevision(change) => {
                keys.extend(change.object().controlled_by(&KIND))
            }
            Changed::Pod(change) => {
                let pod = change.object();
                keys.extend(pod.controlled_by(&KIND));

                // Whoever owns the pod, a set may be waiting for its name.
                let named =
                    identity::split(pod.name()).map(|(set, _)| Key::new(pod.namespace(), set));
                keys.extend(named.filter(|key| cluster.stateful_sets.get(key).is_some()));
            }
            Changed::PersistentVolumeClaim(change) => {
                let claim = change.object();
                let set = |name: &str| {
                    cluster
                        .stateful_sets
                        .get(&Key::new(claim.namespace(), name))
                };
                let sets = claims::possible_sets(claim.name()).filter_map(set);
                keys.extend(
                    sets.filter(|set| claims::is_of(claim.name(), set))
                        .map(|set| set.key()),
                );
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, attempt: &Attempt, now: Timestamp) -> Plan {
        match cluster.stateful_sets.get(key) {
            Some(set) => sync(cluster, set, attempt, now),
            None => Plan::nothing(),
        }
    }
}

/// A StatefulSet and all that its next step depends on.
struct View<'a> {
    cluster: &'a Cluster,
    set: &'a StatefulSet,
    pods: Vec<Arc<Pod>>,
    /// The revision before the rollout, and that of the current template.
    current: Arc<ControllerRevision>,
    update: Arc<ControllerRevision>,
    attempt: &'a Attempt,
    now: Timestamp,
}

impl View<'_> {
    fn min_ready(&self) -> Duration {
        Duration::from_secs(
            u64::try_from(self.set.spec.min_ready_seconds.unwrap_or(0)).unwrap_or(0),
        )
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pods::is_available(pod, self.min_ready(), self.now)
    }

    fn is_updated(&self, pod: &Pod) -> bool {
        pod.label(revisions::HASH_LABEL) == Some(self.update.name())
    }
}

fn sync(cluster: &Cluster, set: &StatefulSet, attempt: &Attempt, now: Timestamp) -> Plan {
    let Some(selector) = LabelSelector::of_object(&set.spec.selector) else {
        return Plan::nothing();
    };

    let is_member = |pod: &Pod| identity::ordinal(set, pod).is_some();
    let pods::claims::Claims {
        owned: pods,
        writes,
    } = pods::claims::claim(cluster, &KIND, set, &selector, is_member);
    let mut plan = Plan::nothing();
    plan.claim(&KIND, set, writes);

    let adoptions = revisions::adopt(cluster, &KIND, set, &selector);
    if !adoptions.is_empty() {
        plan.claim(&KIND, set, adoptions);
        return plan;
    }

    let history = Revisions::of(cluster, set);
    let label = "controller.kubernetes.io/hash";
    let update = match history.latest(cluster, (&KIND, set), &set.spec.template, label) {
        Ok(revision) => revision,
        Err(write) => {
            if !set.is_terminating() {
                plan.then([*write]);
            }
            return plan;
        }
    };

    let current = set
        .status
        .as_ref()
        .and_then(|status| status.current_revision.as_deref());
    let current = history
        .0
        .iter()
        .find(|revision| Some(revision.name()) == current)
        .unwrap_or(&update);
    let view = View {
        cluster,
        set,
        pods,
        current: Arc::clone(current),
        update: Arc::clone(&update),
        attempt,
        now,
    };

    if let Some(patch) = object::status_patch(&json!(set.status), status(&view)) {
        plan.patch_status(&KIND, set, patch);
    }
    if set.is_terminating() {
        return plan;
    }

    let ready_at = view
        .pods
        .iter()
        .filter_map(|pod| pods::available_at(pod, view.min_ready()));
    if let Some(at) = ready_at.filter(|at| *at > now).min() {
        plan.wake(at);
    }

    let mut batches = Vec::new();
    if pods::can_create(cluster, set.namespace()) {
        batches = order::next(&view);
        batches.retain(|batch| !batch.is_empty());
    }

    let used = revisions::used(&view.pods);
    let is_used = |revision: &ControllerRevision| {
        let name = revision.name();
        name == view.current.name() || name == view.update.name() || used.contains(name)
    };
    let limit = set.spec.revision_history_limit;
    let truncation = history.truncate(limit, |revision| !is_used(revision), is_used);

    // In the first batch, so that a refused pod does not hold it up.
    match batches.first_mut() {
        Some(first) => first.extend(truncation),
        None => plan.then(truncation),
    }
    plan.batches.extend(batches);
    plan
}

fn status(view: &View<'_>) -> Value {
    let count = |test: &dyn Fn(&Pod) -> bool| view.pods.iter().filter(|pod| test(pod)).count();
    let is_ready = |pod: &Pod| pods::phase(pod) == Phase::Running && pods::is_ready(pod);
    let has = |pod: &Pod, revision: &ControllerRevision| {
        !pod.is_terminating() && pod.label(revisions::HASH_LABEL) == Some(revision.name())
    };

    let replicas = count(&|_| true);
    let ready = count(&is_ready);
    let updated = count(&|pod| has(pod, &view.update));
    let wanted = usize::try_from(view.set.spec.replicas.unwrap_or(1)).unwrap_or(0);
    let is_complete = [replicas, ready, updated]
        .iter()
        .all(|number| *number == wanted);
    // The update becomes the current revision only when the rollout is complete.
    let current = if is_complete {
        &view.update
    } else {
        &view.current
    };

    let old = view.set.status.as_ref();
    json!({
        "observedGeneration": view.set.metadata.generation,
        "replicas": replicas,
        "readyReplicas": ready,
        "availableReplicas": count(&|pod| is_ready(pod) && view.is_available(pod)),
        "currentReplicas": count(&|pod| has(pod, current)),
        "updatedReplicas": updated,
        "currentRevision": current.name(),
        "updateRevision": view.update.name(),
        "collisionCount": old.and_then(|status| status.collision_count).unwrap_or(0),
    })
}

#[cfg(test)]
mod tests;
