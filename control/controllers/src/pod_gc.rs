//! The pod garbage collector: deletes pods of deleted nodes, pods deleted before they were
//! scheduled, and surplus terminated pods. It also withdraws `DisruptionTarget` from pods that
//! stay after all.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_rules::keywords::{ConditionStatus, Keyword, PodConditionReason};
use serde_json::json;

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan, Step};
use super::{limits, pods};

#[derive(Debug)]
pub(crate) struct PodGarbageCollector {
    terminated_max: usize,
}

impl Default for PodGarbageCollector {
    fn default() -> Self {
        Self {
            terminated_max: limits::TERMINATED_PODS_MAX,
        }
    }
}

/// Key for all terminated pods. It cannot clash with a pod, which has a namespace.
const FINISHED: &str = "finished";
const REASON: &str = "DeletionByPodGC";

impl Controller for PodGarbageCollector {
    fn name(&self) -> &'static str {
        "pod-garbage-collector"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Pod(change) => {
                let has_node = |pod: &Pod| {
                    pods::node_name(pod)
                        .map(|node| cluster.nodes.get(&Key::cluster(node)).is_some())
                };
                let is_stray = |pod: &&Arc<Pod>| {
                    has_node(pod).map_or(pod.is_terminating(), |exists| !exists)
                        || pending_disruption(pod).is_some()
                };
                keys.extend(change.new.iter().filter(is_stray).map(|pod| pod.key()));

                let finishes = change.new.as_ref().is_some_and(|p| pods::is_finished(p));
                if finishes && cluster.pods.count(&Index::Finished) > self.terminated_max {
                    keys.push(Key::cluster(FINISHED));
                }
            }
            Changed::Node(change) if change.old.is_none() || change.new.is_none() => {
                let here = cluster
                    .pods
                    .by(&Index::Node(change.object().name().to_owned()));
                let concerned = here.filter(|pod| change.new.is_none() || mark(pod).is_some());
                keys.extend(concerned.map(|pod| pod.key()));
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        if key.namespace.is_empty() {
            return self.delete_surplus(cluster);
        }

        let Some(pod) = cluster.pods.get(key) else {
            return Plan::nothing();
        };
        match pods::node_name(pod) {
            None if pod.is_terminating()
                && pod.metadata.finalizers.iter().flatten().next().is_none() =>
            {
                Plan::one(pods::force_delete(pod))
            }
            // No node will end the pod, and a Job may keep its finalizer until it has ended.
            None if pod.is_terminating() && !pods::is_finished(pod) => Plan::one(fail(pod)),
            None => unmark(pod, now),
            Some(node) if cluster.nodes.get(&Key::cluster(node)).is_some() => unmark(pod, now),
            Some(node) => delete_orphan(pod, node, now),
        }
    }
}

impl PodGarbageCollector {
    fn delete_surplus(&self, cluster: &Cluster) -> Plan {
        let mut finished: Vec<&Arc<Pod>> = cluster.pods.by(&Index::Finished).collect();
        let surplus = finished.len().saturating_sub(self.terminated_max);
        finished.sort_by_key(|p| (p.created_at(), p.key()));

        let mut plan = Plan::nothing();
        plan.then(
            finished
                .into_iter()
                .take(surplus)
                .map(|pod| pods::force_delete(pod).into()),
        );
        plan
    }
}

/// The condition that tells since when the pod's node has been missing.
fn mark(pod: &Pod) -> Option<&PodCondition> {
    pods::condition(pod, "DisruptionTarget").filter(|c| c.reason.as_deref() == Some(REASON))
}

/// The condition of a pod that somebody means to delete. A node ends pods without deleting them.
fn pending_disruption(pod: &Pod) -> Option<&PodCondition> {
    let condition = pods::true_condition(pod, "DisruptionTarget")?;
    let is_by_node = PodConditionReason::TerminationByKubelet.is(&condition.reason);
    (!is_by_node && pods::is_active(pod)).then_some(condition)
}

/// Withdraws the [`mark`] of a pod whose node has returned, or that of an abandoned eviction or
/// preemption. A Job's failure policy would take it for the cause of a later failure.
fn unmark(pod: &Pod, now: Timestamp) -> Plan {
    let Some(condition) = pending_disruption(pod) else {
        return Plan::nothing();
    };

    if mark(pod).is_none()
        && let Some(since) = &condition.last_transition_time
    {
        let due = since.0.min(now) + limits::DISRUPTION_TIMEOUT;
        if due > now {
            return Plan {
                wake_at: Some(due),
                ..Plan::nothing()
            };
        }
    }
    Plan::one(pods::set_condition(
        pod,
        "DisruptionTarget",
        ConditionStatus::False,
        "",
        "",
        now,
    ))
}

/// Deletes a pod whose node does not exist, after a grace period in which the node may register
/// again.
fn delete_orphan(pod: &Pod, node: &str, now: Timestamp) -> Plan {
    let mut plan = Plan::one(Action::RequireAbsent {
        target: Target::new(Resource::NODE, "", node),
        uid: String::new(),
    });
    let Some(seen) = mark(pod) else {
        // The grace period starts with this condition, so a new leader continues it.
        let message = "PodGC: node no longer exists";
        plan.then([pods::set_condition(
            pod,
            "DisruptionTarget",
            ConditionStatus::True,
            REASON,
            message,
            now,
        )
        .into()]);
        return plan;
    };

    let since = seen.last_transition_time.as_ref().map_or(now, |t| t.0);
    let due = since.min(now) + limits::ORPHANED_POD_GRACE;
    if due > now {
        return Plan {
            wake_at: Some(due),
            ..Plan::nothing()
        };
    }

    if !pods::is_finished(pod) {
        // The owner has to count the pod as failed.
        plan.then([fail(pod)]);
    }
    plan.then([pods::force_delete(pod).into()]);
    plan
}

pub(crate) fn fail(pod: &Pod) -> Step {
    pods::patch(pod, Some("status"), json!({"status": {"phase": "Failed"}})).into()
}

#[cfg(test)]
mod tests;
