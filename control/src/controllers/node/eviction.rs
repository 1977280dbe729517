//! Evicts pods from failed nodes.
//!
//! A pod is first marked as not ready, and deleted when its toleration of the node's NoExecute taints expires. The
//! agent of an unreachable node cannot confirm that deletion, so the pod is removed after a while. Upstream leaves that
//! last step to an administrator, because the container may still be running on a partitioned node. Here it is safe,
//! because an agent that reconnects stops all pods that the API no longer has. Pods of a StatefulSet must never run
//! twice, so they are removed when the node's lease has expired: the node has ended them by then.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, Taint, Toleration};
use k8s_openapi::jiff::Timestamp;
use kontiki_kinds::admission::default_toleration_seconds::DEFAULT_TOLERATION_S;
use kontiki_rules::annotations::ENDS_PODS;

use super::health::ready_status;
use super::{NOT_READY, OUT_OF_SERVICE, UNREACHABLE};
use crate::controllers::ControllersConfig;
use crate::controllers::cluster::{Changed, Cluster, NODE_LEASES};
use crate::controllers::controller::Controller;
use crate::controllers::plan::{Attempt, EventRecord, Plan};
use crate::controllers::{limits, pods, volumes};
use crate::informers::cache::Index;
use crate::informers::object::{self, Object};
use crate::informers::resource::{Key, Resource};

#[derive(Debug)]
pub(crate) struct Evictions {
    defaulted_toleration_s: i64,
    force_remove_after: Option<Duration>,
}

impl Evictions {
    #[must_use]
    pub(crate) fn new(config: &ControllersConfig) -> Self {
        Self {
            defaulted_toleration_s: config.unreachable_toleration_s.unwrap_or(DEFAULT_TOLERATION_S),
            force_remove_after: config.force_remove_after,
        }
    }
}

impl Controller for Evictions {
    fn name(&self) -> &'static str {
        "node-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Pod(change) if change.new.is_some() => keys.push(change.object().key()),
            Changed::Node(change) => {
                let facts = |node: &Option<std::sync::Arc<Node>>| {
                    node.as_ref().map(|n| (ready_status(n).to_owned(), n.spec.as_ref().and_then(|s| s.taints.clone())))
                };
                if facts(&change.old) != facts(&change.new) {
                    let here = cluster.pods.by(&Index::Node(change.object().name().to_owned()));
                    keys.extend(here.map(|p| p.key()));
                }
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let Some(pod) = cluster.pods.get(key) else { return Plan::nothing() };
        let node = pods::node_name(pod).and_then(|name| cluster.nodes.get(&Key::cluster(name)));
        let Some(node) = node else { return Plan::nothing() };
        if pod.is_terminating() {
            return self.remove(cluster, pod, node, now);
        }
        if pods::is_finished(pod) {
            return Plan::nothing();
        }
        if let Some(plan) = mark_not_ready(pod, node, now) {
            return plan;
        }
        match self.eviction_at(pod, node, now) {
            Some(at) if at <= now => evict(pod, now),
            Some(at) => Plan { wake_at: Some(at), ..Plan::nothing() },
            None => Plan::nothing(),
        }
    }
}

impl Evictions {
    /// When to evict the pod, if ever.
    fn eviction_at(&self, pod: &Pod, node: &Node, now: Timestamp) -> Option<Timestamp> {
        let tolerations = pod.spec.as_ref().and_then(|s| s.tolerations.as_deref()).unwrap_or_default();
        let taints = node.spec.as_ref().and_then(|s| s.taints.as_deref()).unwrap_or_default();
        taints
            .iter()
            .filter(|t| t.effect == "NoExecute")
            .filter_map(|taint| {
                let since = taint.time_added.as_ref().map_or(now, |t| t.0);
                let mut matching = tolerations.iter().filter(|t| tolerates(t, taint)).peekable();
                if matching.peek().is_none() {
                    return Some(now);
                }
                let seconds = matching.filter_map(|t| self.toleration_s(t)).min()?;
                Some(object::seconds_after(since, seconds))
            })
            .min()
    }

    /// How long the toleration lasts; `None` is forever.
    fn toleration_s(&self, toleration: &Toleration) -> Option<i64> {
        let is_default = matches!(toleration.key.as_deref(), Some(NOT_READY | UNREACHABLE))
            && toleration.operator.as_deref() == Some("Exists")
            && toleration.toleration_seconds == Some(DEFAULT_TOLERATION_S);
        if is_default { Some(self.defaulted_toleration_s) } else { toleration.toleration_seconds }
    }

    /// Removes a terminating pod that no agent will confirm as stopped.
    fn remove(&self, cluster: &Cluster, pod: &Pod, node: &Node, now: Timestamp) -> Plan {
        let taints = node.spec.as_ref().and_then(|s| s.taints.as_deref()).unwrap_or_default();
        let added = |key: &str| {
            let taint = taints.iter().find(|t| t.key == key && (t.effect == "NoExecute" || key == OUT_OF_SERVICE))?;
            Some(taint.time_added.as_ref().map_or(now, |t| t.0))
        };
        let is_dead = ready_status(node) != "True";
        if is_dead && added(OUT_OF_SERVICE).is_some() {
            return Plan::one(pods::force_delete(pod));
        }
        let (Some(wait), Some(since)) = (self.force_remove_after, added(UNREACHABLE)) else { return Plan::nothing() };
        if ready_status(node) != "Unknown" {
            return Plan::nothing();
        }
        let due = if pod.owners().iter().any(|owner| owner.kind == "StatefulSet") {
            let Some(ended) = exclusive_pods_ended_at(cluster, node).filter(|_| is_movable(cluster, pod)) else {
                return Plan::nothing();
            };
            ended
        } else {
            let deleted = pod.metadata.deletion_timestamp.as_ref().map_or(now, |t| t.0);
            deleted.max(since) + wait
        };
        if due <= now { Plan::one(pods::force_delete(pod)) } else { Plan { wake_at: Some(due), ..Plan::nothing() } }
    }
}

/// Whether no volume ties the pod to its node. Nodes keep other pods running, so an unknown volume counts as a tie.
fn is_movable(cluster: &Cluster, pod: &Pod) -> bool {
    let volume_of = |claim: &Key| cluster.volumes.get(&Key::cluster(volumes::volume_name(cluster.claims.get(claim)?)?));
    volumes::claims_of(pod).all(|(_, claim)| {
        volume_of(&claim).and_then(|volume| volume.spec.as_ref()).is_some_and(|spec| spec.local.is_none())
    })
}

/// When an unreachable node has ended its pods that must not run twice; `None` if it never does.
fn exclusive_pods_ended_at(cluster: &Cluster, node: &Node) -> Option<Timestamp> {
    let lease = cluster.leases.get(&Key::new(NODE_LEASES, node.name()))?;
    lease.annotation(ENDS_PODS).filter(|value| *value == "true")?;
    let duration = u64::try_from(lease.spec.as_ref()?.lease_duration_seconds?).ok()?;
    // The node counts from before the renewal that we have seen.
    Some(cluster.heartbeat(node.name())?.seen_at + Duration::from_secs(duration) + limits::POD_END_TIME)
}

/// Whether the toleration matches the taint.
pub(crate) fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let set = |field: &Option<String>| field.as_deref().filter(|f| !f.is_empty()).map(str::to_owned);
    if set(&toleration.effect).is_some_and(|effect| effect != taint.effect) {
        return false;
    }
    if set(&toleration.key).is_some_and(|key| key != taint.key) {
        return false;
    }
    match toleration.operator.as_deref().unwrap_or("Equal") {
        "Exists" => true,
        "" | "Equal" => {
            // An empty key matches all taints only with the operator Exists.
            set(&toleration.key).is_some()
                && toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default()
        }
        _ => false,
    }
}

fn mark_not_ready(pod: &Pod, node: &Node, now: Timestamp) -> Option<Plan> {
    if !matches!(ready_status(node), "False" | "Unknown") || !pods::is_ready(pod) {
        return None;
    }
    let (reason, message) = ("NodeNotReady", "Node is not ready");
    let mut plan = Plan::one(pods::set_condition(pod, "Ready", "False", reason, message, now));
    plan.then([event(pod, true, reason, message.into())]);
    Some(plan)
}

fn evict(pod: &Pod, now: Timestamp) -> Plan {
    let mut plan =
        Plan::one(event(pod, false, "TaintManagerEviction", format!("Marking for deletion Pod {}", pod.key())));
    if pods::condition(pod, "DisruptionTarget").is_none_or(|c| c.status != "True") {
        let (reason, message) = ("DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint");
        plan.then([pods::set_condition(pod, "DisruptionTarget", "True", reason, message, now).into()]);
    }
    plan.then([pods::delete_action(pod, None).into()]);
    plan
}

fn event(pod: &Pod, warning: bool, reason: &'static str, message: String) -> crate::controllers::plan::Step {
    let component = if reason == "TaintManagerEviction" { "taint-eviction-controller" } else { super::COMPONENT };
    EventRecord { about: object::reference(&Resource::POD, pod), component, warning, reason, message }.into()
}
