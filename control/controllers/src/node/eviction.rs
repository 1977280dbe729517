//! Evicts pods from nodes with NoExecute taints.
//!
//! A pod of a failed node is first marked as not ready, and deleted when its toleration expires, or
//! when [`super::replicas`] has found a place for its replacement. A pod whose volume is on the
//! node is never deleted for the node's failure: it could only wait for the same node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod, Taint, Toleration};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::{object, volumes};
use kontiki_rules::events::EventRecord;
use kontiki_rules::fencing;
use kontiki_rules::keywords::{ConditionStatus, Keyword, TolerationOperator};
use kontiki_rules::taints::{self, DEFAULT_TOLERATION_S};
use parking_lot::Mutex;

use super::removal::{fenced_at, is_out_of_service, removal_at};
use super::{COMPONENT, OUT_OF_SERVICE, failed_at};
use crate::cluster::nodes::{evicts, is_failure, is_ready, is_unknown, ready_status, taints_of};
use crate::cluster::{Changed, Cluster};
use crate::controller::Controller;
use crate::plan::{Attempt, Plan, Step};
use crate::{ControllersConfig, pod_gc, pods};

const DISRUPTION_TARGET: &str = "DisruptionTarget";
const BY_TAINT: &str = "DeletionByTaintManager";

#[derive(Debug)]
pub(crate) struct Evictions {
    force_remove_after: Option<Duration>,
    /// The countdowns, by pod. A new leader starts them over, as in Kubernetes.
    countdowns: Mutex<HashMap<Key, Countdown>>,
}

/// Since when a pod has been tolerating a user's taint for a limited time. `timeAdded` cannot tell:
/// `kubectl taint` does not set it, and the pod may have come later.
#[derive(Debug)]
struct Countdown {
    uid: String,
    since: Timestamp,
}

impl Evictions {
    pub(crate) fn new(config: &ControllersConfig) -> Self {
        Self {
            force_remove_after: config.force_remove_after,
            countdowns: Mutex::default(),
        }
    }
}

impl Controller for Evictions {
    fn name(&self) -> &'static str {
        COMPONENT
    }

    fn selection_name(&self) -> &'static str {
        "taint-eviction-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Pod(change) if is_at_risk(cluster, change.object()) => {
                keys.push(change.object().key());
            }
            Changed::Node(change)
                if change.alters(|node| (ready_status(node), taints_of(node))) =>
            {
                let here = cluster
                    .pods
                    .by(&Index::Node(change.object().name().to_owned()));
                keys.extend(here.map(|pod| pod.key()));
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let countdown = self.countdowns.lock().remove(key);
        let Some(pod) = cluster.pods.get(key) else {
            return Plan::nothing();
        };
        let node = pods::node_name(pod).and_then(|name| cluster.nodes.get(&Key::cluster(name)));
        let Some(node) = node else {
            return Plan::nothing();
        };

        if pod.is_terminating() {
            return match removal_at(cluster, pod, node, self.force_remove_after, now) {
                Some(at) if at <= now => remove(pod, node),
                wake_at => Plan {
                    wake_at,
                    ..Plan::nothing()
                },
            };
        }
        if pods::is_finished(pod) {
            return Plan::nothing();
        }

        let since = countdown
            .filter(|countdown| countdown.uid == pod.uid())
            .map_or(now, |countdown| countdown.since);
        if taints_of(node).iter().any(|taint| counts_down(pod, taint)) {
            let uid = pod.uid().to_owned();
            self.countdowns
                .lock()
                .insert(key.clone(), Countdown { uid, since });
        }

        let unready_at = match ready_status(node) {
            _ if !pods::is_ready(pod) => None,
            Some(ConditionStatus::False) => Some(now),
            // A node that is back may report its pods before itself.
            Some(ConditionStatus::Unknown) => cluster.heartbeats.still_silent_at(node.name(), now),
            _ => None,
        };
        if unready_at.is_some_and(|at| at <= now) {
            return mark_not_ready(pod, now);
        }

        let taints = taints_of(node).iter().filter(|taint| evicts(taint));
        match taints
            .filter_map(|taint| eviction_at(cluster, pod, node, taint, since, now))
            .min()
        {
            Some(at) if at <= now => evict(cluster, pod, node, now),
            // The node has returned in the last moment.
            None if is_marked(pod) => Plan::one(pods::set_condition(
                pod,
                DISRUPTION_TARGET,
                ConditionStatus::False,
                "",
                "",
                now,
            )),
            evict_at => Plan {
                wake_at: evict_at.into_iter().chain(unready_at).min(),
                ..Plan::nothing()
            },
        }
    }
}

fn remove(pod: &Pod, node: &Node) -> Plan {
    let mut plan = Plan::nothing();
    // A Job may keep its finalizer until the pod has ended. On a silent node, it may still run.
    let is_held = pod.metadata.finalizers.iter().flatten().next().is_some();
    if is_held && is_out_of_service(node) && !pods::is_finished(pod) {
        plan.then([pod_gc::fail(pod)]);
    }
    plan.then([pods::force_delete(pod).into()]);
    plan
}

/// Whether a reconcile could find anything to do. For a pod on a healthy node it cannot.
fn is_at_risk(cluster: &Cluster, pod: &Pod) -> bool {
    let node = pods::node_name(pod).and_then(|name| cluster.nodes.get(&Key::cluster(name)));
    node.is_some_and(|node| !is_ready(node) || !taints_of(node).is_empty() || is_marked(pod))
}

fn counts_down(pod: &Pod, taint: &Taint) -> bool {
    evicts(taint) && !is_failure(taint) && taints::toleration_s(pod, taint).is_some()
}

/// When the taint evicts the pod, if ever.
fn eviction_at(
    cluster: &Cluster,
    pod: &Pod,
    node: &Node,
    taint: &Taint,
    countdown_start: Timestamp,
    now: Timestamp,
) -> Option<Timestamp> {
    let since = if is_failure(taint) {
        taint.time_added.as_ref().map_or(now, |time| time.0)
    } else {
        countdown_start
    };
    let after = |seconds| {
        if seconds > 0 {
            object::seconds_after(since, seconds)
        } else {
            now
        }
    };

    if !is_failure(taint) {
        return taints::toleration_s(pod, taint).map(after);
    }

    if is_tied_to(cluster, pod, node) {
        return None;
    }

    let seconds = if is_marked(pod) {
        0
    } else {
        failure_toleration_s(cluster, pod, taint)?
    };
    Some(after(seconds).max(failed_at(cluster, node, now)?))
}

/// How long the pod tolerates the taint of a failed node; `None` is for ever.
pub(super) fn failure_toleration_s(cluster: &Cluster, pod: &Pod, taint: &Taint) -> Option<i64> {
    match cluster.unreachable_toleration_s {
        Some(seconds) if has_default_toleration(pod, taint) => Some(seconds),
        _ => taints::toleration_s(pod, taint),
    }
}

/// Whether the pod tolerates the taint only as admission makes every pod do.
pub(super) fn has_default_toleration(pod: &Pod, taint: &Taint) -> bool {
    let is_default = |toleration: &Toleration| {
        toleration.key.as_ref() == Some(&taint.key)
            && TolerationOperator::Exists.is(&toleration.operator)
            && toleration.toleration_seconds == Some(DEFAULT_TOLERATION_S)
    };
    let mut matching = taints::matching(pod, taint).peekable();
    matching.peek().is_some() && matching.all(is_default)
}

/// Whether the pod has a volume that no other node can mount.
pub(super) fn is_tied_to(cluster: &Cluster, pod: &Pod, node: &Node) -> bool {
    let is_only_here = |volume: &Arc<PersistentVolume>| {
        let Some(spec) = &volume.spec else {
            return false;
        };
        let mut others = cluster
            .nodes
            .iter()
            .filter(|other| other.name() != node.name());
        spec.local.is_some()
            || (spec.node_affinity.is_some()
                && !others.any(|other| volumes::is_reachable(volume, other)))
    };

    // A replacement gets new ephemeral volumes.
    let lasting = volumes::claims_of(pod).filter(|(volume, _)| volume.ephemeral.is_none());
    lasting
        .filter_map(|(_, claim)| crate::cluster::bound_to(cluster, &claim))
        .any(is_only_here)
}

fn mark_not_ready(pod: &Pod, now: Timestamp) -> Plan {
    let reason = "NodeNotReady";
    let message = "Node is not ready";
    let mut plan = Plan::one(pods::set_condition(
        pod,
        "Ready",
        ConditionStatus::False,
        reason,
        message,
        now,
    ));
    plan.then([warning(pod, reason, message.into())]);
    plan
}

/// Records the decision to evict the pod.
pub(super) fn mark(pod: &Pod, now: Timestamp) -> Step {
    let message = "Taint manager: deleting due to NoExecute taint";
    pods::set_condition(
        pod,
        DISRUPTION_TARGET,
        ConditionStatus::True,
        BY_TAINT,
        message,
        now,
    )
    .into()
}

pub(super) fn is_marked(pod: &Pod) -> bool {
    pods::true_condition(pod, DISRUPTION_TARGET)
        .is_some_and(|c| c.reason.as_deref() == Some(BY_TAINT))
}

fn evict(cluster: &Cluster, pod: &Pod, node: &Node, now: Timestamp) -> Plan {
    let mut plan = Plan::one(EventRecord {
        about: object::reference(&Resource::POD, pod),
        component: "taint-eviction-controller",
        warning: false,
        reason: "TaintManagerEviction",
        message: format!("Marking for deletion Pod {}", pod.key()),
    });
    if pods::true_condition(pod, DISRUPTION_TARGET).is_none() {
        plan.then([mark(pod, now)]);
    }
    plan.then([pods::delete_action(pod, None).into()]);

    let is_silent = is_unknown(node) && !is_out_of_service(node);
    if is_silent && fencing::is_exclusive(pod) && fenced_at(cluster, pod, node).is_none() {
        let message = format!(
            "The pod may still run on {}. It is replaced when the node returns, is deleted or gets the taint \
             {OUT_OF_SERVICE}",
            node.name()
        );
        plan.then([warning(pod, "NotFenced", message)]);
    }
    plan
}

fn warning(pod: &Pod, reason: &'static str, message: String) -> Step {
    EventRecord {
        about: object::reference(&Resource::POD, pod),
        component: COMPONENT,
        warning: true,
        reason,
        message,
    }
    .into()
}
