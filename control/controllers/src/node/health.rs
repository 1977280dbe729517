//! Maintains the conditions and taints that show whether a node is alive.

use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_informers::object::{Object, node_condition};
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::events::EventRecord;
use serde_json::json;

use super::{COMPONENT, NOT_READY, UNREACHABLE, failed_at};
use crate::cluster::nodes::{is_failure, ready_status, taints_of};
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
        } else if ready_status(node) != "Unknown" {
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
            status: "Unknown".into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_heartbeat_time: known.and_then(|at| conditions[at].last_heartbeat_time.clone()),
            last_transition_time: Some(object::time(now)),
        };
        match known {
            Some(at) if conditions[at].status == "Unknown" => {}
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

/// Adds and removes our own taints according to the conditions, and keeps all others.
fn wanted_taints(node: &Node, evicts: bool, now: Timestamp) -> Vec<Taint> {
    let old = taints_of(node);
    let condition = |kind: &str| node_condition(node, kind).map_or("", |c| c.status.as_str());
    let ready = ready_status(node);
    let ours = [
        (NOT_READY, "NoSchedule", ready == "False"),
        (NOT_READY, "NoExecute", ready == "False" && evicts),
        (UNREACHABLE, "NoSchedule", ready == "Unknown"),
        (UNREACHABLE, "NoExecute", ready == "Unknown" && evicts),
        (
            "node.kubernetes.io/unschedulable",
            "NoSchedule",
            node.spec.as_ref().and_then(|s| s.unschedulable) == Some(true),
        ),
        (
            "node.kubernetes.io/memory-pressure",
            "NoSchedule",
            condition("MemoryPressure") == "True",
        ),
        (
            "node.kubernetes.io/disk-pressure",
            "NoSchedule",
            condition("DiskPressure") == "True",
        ),
        (
            "node.kubernetes.io/pid-pressure",
            "NoSchedule",
            condition("PIDPressure") == "True",
        ),
        (
            "node.kubernetes.io/network-unavailable",
            "NoSchedule",
            condition("NetworkUnavailable") == "True",
        ),
    ];

    let rule = |taint: &Taint| {
        ours.iter()
            .find(|(key, effect, _)| *key == taint.key && *effect == taint.effect)
    };
    let mut taints: Vec<Taint> = old
        .iter()
        .filter(|t| rule(t).is_none_or(|(_, _, holds)| *holds))
        .cloned()
        .collect();
    for (key, effect, _) in ours.iter().filter(|(_, _, holds)| *holds) {
        if !taints.iter().any(|t| t.key == *key && t.effect == *effect) {
            let time_added = Some(object::time(now));
            taints.push(Taint {
                key: (*key).into(),
                effect: (*effect).into(),
                value: None,
                time_added,
            });
        }
    }
    taints
}
