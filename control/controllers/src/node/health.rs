//! Maintains the conditions and taints that show whether a node is alive.

use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use serde_json::json;

use super::{COMPONENT, NOT_READY, UNREACHABLE, failed_at};
use crate::cluster::nodes::{
    Effect, condition_status, is_failure, is_unknown, ready_status, taints_of,
};
use crate::cluster::{Changed, Cluster};
use crate::controller::Controller;
use crate::limits;
use crate::plan::{Attempt, Plan, Step};

#[derive(Debug)]
pub(crate) struct NodeHealth;

impl Controller for NodeHealth {
    fn name(&self) -> &'static str {
        COMPONENT
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        // Lease renewals need no reconcile: they are taken into account when the deadline expires.
        if let Changed::Node(change) = changed {
            keys.push(change.object().key());
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let (Some(node), Some(silent_at)) = (
            cluster.nodes.get(key),
            cluster.heartbeats.silent_at(&key.name, now),
        ) else {
            return Plan::nothing();
        };

        let mut plan = Plan::nothing();
        if silent_at > now {
            plan.wake(silent_at);
        } else if !is_unknown(node) {
            plan.then(mark_unknown(node, now));
            // The taints follow once the condition is written.
            return plan;
        }

        let failed_at = failed_at(cluster, node, now);
        if let Some(at) = failed_at.filter(|at| *at > now) {
            plan.wake(at);
        }
        let is_due = failed_at.is_some_and(|at| at <= now);
        let is_tainted = taints_of(node).iter().any(is_failure);
        // If no node is ready, the pods could not run anywhere else.
        let has_failed = is_due && cluster.heartbeats.is_any_ready();
        if is_due && !has_failed && !is_tainted {
            plan.wake(now + limits::STRANDED_REPLICA_RETRY);
        }

        // The taint stays through an outage: it records since when the node has been gone, and that
        // it has no vote.
        let taints = wanted_taints(node, has_failed || is_tainted, now);
        if taints_of(node) != taints.as_slice() {
            let patch = json!({"spec": {"taints": (!taints.is_empty()).then_some(taints)}});
            plan.then([object::patch(&Resource::NODE, node.as_ref(), None, patch).into()]);
        }
        plan
    }
}

fn mark_unknown(node: &Node, now: Timestamp) -> Vec<Step> {
    let mut conditions = node
        .status
        .as_ref()
        .and_then(|s| s.conditions.clone())
        .unwrap_or_default();
    for kind in ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"] {
        let known = conditions.iter().position(|c| c.type_ == kind);
        let (reason, message) = match known {
            Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
            None => (
                "NodeStatusNeverUpdated",
                "Kubelet never posted node status.",
            ),
        };
        let unknown = NodeCondition {
            type_: kind.into(),
            status: ConditionStatus::Unknown.name().into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_heartbeat_time: known.and_then(|at| conditions[at].last_heartbeat_time.clone()),
            last_transition_time: Some(object::time(now)),
        };
        match known {
            Some(at) if conditions[at].status == unknown.status => {}
            Some(at) => conditions[at] = unknown,
            None => conditions.push(unknown),
        }
    }

    let patch = json!({"status": {"conditions": conditions}});
    let about = object::reference(&Resource::NODE, node);
    let message = format!("Node {} status is now: NodeNotReady", node.name());
    vec![
        object::patch(&Resource::NODE, node, Some("status"), patch).into(),
        EventRecord {
            about,
            component: COMPONENT,
            warning: false,
            reason: "NodeNotReady",
            message,
        }
        .into(),
    ]
}

/// A taint that this controller adds and removes.
struct OwnTaint {
    key: &'static str,
    effect: Effect,
    is_wanted: bool,
}

impl OwnTaint {
    fn is(&self, taint: &Taint) -> bool {
        taint.key == self.key && Effect::of(taint) == Some(self.effect)
    }
}

fn own_taints(node: &Node, evicts: bool) -> [OwnTaint; 9] {
    let is_unready = ready_status(node) == Some(ConditionStatus::False);
    let is_unreachable = is_unknown(node);
    let is_cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    let has = |kind| condition_status(node, kind) == Some(ConditionStatus::True);

    let no_schedule = |key, is_wanted| OwnTaint {
        key,
        effect: Effect::NoSchedule,
        is_wanted,
    };
    let no_execute = |key, is_wanted| OwnTaint {
        key,
        effect: Effect::NoExecute,
        is_wanted,
    };
    [
        no_schedule(NOT_READY, is_unready),
        no_execute(NOT_READY, is_unready && evicts),
        no_schedule(UNREACHABLE, is_unreachable),
        no_execute(UNREACHABLE, is_unreachable && evicts),
        no_schedule("node.kubernetes.io/unschedulable", is_cordoned),
        no_schedule("node.kubernetes.io/memory-pressure", has("MemoryPressure")),
        no_schedule("node.kubernetes.io/disk-pressure", has("DiskPressure")),
        no_schedule("node.kubernetes.io/pid-pressure", has("PIDPressure")),
        no_schedule(
            "node.kubernetes.io/network-unavailable",
            has("NetworkUnavailable"),
        ),
    ]
}

/// Adds and removes our own taints according to the conditions, and keeps all others.
fn wanted_taints(node: &Node, evicts: bool, now: Timestamp) -> Vec<Taint> {
    let mut taints = taints_of(node).to_vec();
    for own in own_taints(node, evicts) {
        if !own.is_wanted {
            taints.retain(|taint| !own.is(taint));
        } else if !taints.iter().any(|taint| own.is(taint)) {
            taints.push(Taint {
                key: own.key.into(),
                effect: own.effect.name().into(),
                value: None,
                time_added: Some(object::time(now)),
            });
        }
    }
    taints
}
