//! The HorizontalPodAutoscaler controller: scales workloads until their pods use as much as wanted.
//!
//! Every sync computes a replica count from the usage that the metrics API last reported ([`metrics`]), and then limits how
//! fast the count may change ([`behavior`]).

mod behavior;
mod metrics;

use std::collections::BTreeMap;

use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector as Selector;
use k8s_openapi::jiff::Timestamp;
use kontiki_kinds::verbs::selector::LabelSelector;
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::behavior::History;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::limits::AUTOSCALING_PERIOD;
use super::plan::{Action, Attempt, EventRecord, Plan, Step};
use crate::informers::object::{self, Object};
use crate::informers::resource::{Key, Resource, Target};

const KIND: Resource = Resource::HORIZONTAL_POD_AUTOSCALER;

#[derive(Debug, Default)]
pub(crate) struct Autoscalers {
    /// Earlier decisions, on which the speed of scaling depends. A new leader starts without them.
    histories: Mutex<BTreeMap<Key, History>>,
}

impl Controller for Autoscalers {
    fn name(&self) -> &'static str {
        "horizontal-pod-autoscaler"
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        // Not for our own changes of the status: usage is measured anew only after a while.
        if let Changed::HorizontalPodAutoscaler(change) = changed
            && change.old.as_ref().map(|old| old.metadata.generation)
                != change.new.as_ref().map(|new| new.metadata.generation)
        {
            keys.push(change.object().key());
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let mut histories = self.histories.lock();
        let Some(autoscaler) = cluster.autoscalers.get(key) else {
            histories.remove(key);
            return Plan::nothing();
        };
        let mut plan = sync(cluster, autoscaler, histories.entry(key.clone()).or_default(), now);
        plan.wake(now + AUTOSCALING_PERIOD);
        plan
    }
}

/// The scaled workload.
struct Workload {
    target: Target,
    /// Wanted and existing replicas.
    wanted: i32,
    existing: i32,
    selector: Option<LabelSelector>,
}

fn workload(cluster: &Cluster, autoscaler: &HorizontalPodAutoscaler) -> Result<Workload, String> {
    let reference = &autoscaler.spec.scale_target_ref;
    let key = Key::new(autoscaler.namespace(), &reference.name);
    let found = |resource: Resource, wanted: Option<i32>, existing: Option<i32>, selector: Option<LabelSelector>| {
        let target = Target { resource, key: key.clone() };
        Workload { target, wanted: wanted.unwrap_or(1), existing: existing.unwrap_or(0), selector }
    };
    let selector = |selector: &Selector| LabelSelector::of_object(selector);
    let workload = match reference.kind.as_str() {
        "Deployment" => cluster.deployments.get(&key).map(|it| {
            let existing = it.status.as_ref().and_then(|status| status.replicas);
            found(Resource::DEPLOYMENT, it.spec.replicas, existing, selector(&it.spec.selector))
        }),
        "ReplicaSet" => cluster.replica_sets.get(&key).map(|it| {
            let existing = it.status.as_ref().map(|status| status.replicas);
            found(Resource::REPLICA_SET, it.spec.replicas, existing, selector(&it.spec.selector))
        }),
        "StatefulSet" => cluster.stateful_sets.get(&key).map(|it| {
            let existing = it.status.as_ref().map(|status| status.replicas);
            found(Resource::STATEFUL_SET, it.spec.replicas, existing, selector(&it.spec.selector))
        }),
        "ReplicationController" => cluster.replication_controllers.get(&key).map(|it| {
            let spec = it.spec.clone().unwrap_or_default();
            let selector = Selector { match_labels: spec.selector, match_expressions: None };
            let existing = it.status.as_ref().map(|status| status.replicas);
            found(Resource::REPLICATION_CONTROLLER, spec.replicas, existing, LabelSelector::of_object(&selector))
        }),
        other => return Err(format!("objects of kind {other} cannot be scaled automatically yet")),
    };
    workload.ok_or_else(|| format!("{} {:?} not found", reference.kind, reference.name))
}

/// The conditions of an autoscaler, in upstream's order.
struct Conditions<'a> {
    autoscaler: &'a HorizontalPodAutoscaler,
    now: Timestamp,
    all: Vec<Value>,
}

impl Conditions<'_> {
    fn set(&mut self, kind: &str, is_true: bool, reason: &str, message: impl Into<String>) {
        let status = if is_true { "True" } else { "False" };
        let old = self.autoscaler.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let old = old.into_iter().find(|old| old.type_ == kind && old.status == status);
        let since = old.and_then(|old| old.last_transition_time.clone()).unwrap_or_else(|| object::time(self.now));
        self.all.retain(|condition| condition["type"] != kind);
        self.all.push(json!({
            "type": kind, "status": status, "reason": reason, "message": message.into(), "lastTransitionTime": since,
        }));
    }
}

fn sync(cluster: &Cluster, autoscaler: &HorizontalPodAutoscaler, history: &mut History, now: Timestamp) -> Plan {
    let mut conditions = Conditions { autoscaler, now, all: Vec::new() };
    let mut events = Vec::new();
    let workload = match workload(cluster, autoscaler) {
        Ok(workload) => workload,
        Err(why) => {
            let message = format!("the HPA controller was unable to get the target's current scale: {why}");
            conditions.set("AbleToScale", false, "FailedGetScale", message);
            events.push(event(autoscaler, true, "FailedGetScale", why));
            let old = autoscaler.status.clone().unwrap_or_default();
            let counts = json!({"currentReplicas": old.current_replicas, "desiredReplicas": old.desired_replicas});
            return report(autoscaler, counts, conditions.all, events, Vec::new());
        }
    };
    let message = "the HPA controller was able to get the target's current scale";
    conditions.set("AbleToScale", true, "SucceededGetScale", message);
    let spec = &autoscaler.spec;
    let least = spec.min_replicas.unwrap_or(1);
    let current = workload.wanted;
    history.observe(current, now);
    let mut seen = Vec::new();
    let (desired, reason) = if current == 0 && least != 0 {
        let message = "scaling is disabled since the replica count of the target is zero";
        conditions.set("ScalingActive", false, "ScalingDisabled", message);
        (0, String::new())
    } else if current > spec.max_replicas {
        (spec.max_replicas, "Current number of replicas above Spec.MaxReplicas".to_owned())
    } else if current < least {
        (least, "Current number of replicas below Spec.MinReplicas".to_owned())
    } else {
        let wanted = metrics::replicas(cluster, autoscaler, &workload, now);
        seen = wanted.seen;
        match wanted.result {
            Ok((replicas, metric)) => {
                let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
                conditions.set("ScalingActive", true, "ValidMetricFound", message);
                let reason = match replicas {
                    more if more > current => format!("{metric} above target"),
                    _ => "All metrics below target".to_owned(),
                };
                (limited(spec, history, current, replicas, &mut conditions, now), reason)
            }
            Err((reason, why)) => {
                let message = format!("the HPA was unable to compute the replica count: {why}");
                conditions.set("ScalingActive", false, reason, message);
                events.push(event(autoscaler, true, reason, why));
                (current, String::new())
            }
        }
    };
    let mut writes = Vec::new();
    let mut status = json!({"currentReplicas": workload.existing, "desiredReplicas": desired, "currentMetrics": seen});
    if desired != current {
        history.record_attempt(current, desired, now);
        let patch = json!({"spec": {"replicas": desired}});
        writes.push(Action::Patch { target: workload.target, subresource: Some("scale"), patch }.into());
        events.push(event(autoscaler, false, "SuccessfulRescale", format!("New size: {desired}; reason: {reason}")));
        let message = format!("the HPA controller was able to update the target scale to {desired}");
        conditions.set("AbleToScale", true, "SucceededRescale", message);
        status["lastScaleTime"] = json!(object::time(now));
    }
    report(autoscaler, status, conditions.all, events, writes)
}

/// Applies the autoscaler's bounds and its rules for the speed of scaling.
fn limited(
    spec: &HorizontalPodAutoscalerSpec,
    history: &mut History,
    current: i32,
    wanted: i32,
    conditions: &mut Conditions<'_>,
    now: Timestamp,
) -> i32 {
    let stable = history.stabilized(spec, current, wanted, now);
    let (reason, message) = match stable {
        _ if stable == wanted => ("ReadyForNewScale", "recommended size matches current size"),
        lower if lower < wanted => (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        ),
        _ => (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        ),
    };
    conditions.set("AbleToScale", true, reason, message);
    let allowed = history.allowed(spec, current, now);
    let least = spec.min_replicas.unwrap_or(1);
    let (replicas, reason, message) = if stable > current && stable > allowed.most.min(spec.max_replicas) {
        match allowed.most < spec.max_replicas {
            true => (
                allowed.most,
                "ScaleUpLimit",
                "the desired replica count is increasing faster than the maximum scale rate",
            ),
            false => (
                spec.max_replicas,
                "TooManyReplicas",
                "the desired replica count is more than the maximum replica count",
            ),
        }
    } else if stable < current && stable < allowed.least.max(least) {
        match allowed.least > least {
            true => (
                allowed.least,
                "ScaleDownLimit",
                "the desired replica count is decreasing faster than the maximum scale rate",
            ),
            false => (least, "TooFewReplicas", "the desired replica count is less than the minimum replica count"),
        }
    } else {
        (stable, "DesiredWithinRange", "the desired count is within the acceptable range")
    };
    conditions.set("ScalingLimited", reason != "DesiredWithinRange", reason, message);
    replicas
}

fn event(autoscaler: &HorizontalPodAutoscaler, warning: bool, reason: &'static str, message: String) -> Step {
    let about = object::reference(&KIND, autoscaler);
    EventRecord { about, component: "horizontal-pod-autoscaler", warning, reason, message }.into()
}

/// Scales the workload, and then updates the status. Events only accompany a write, so that a sync without news is silent.
fn report(
    autoscaler: &HorizontalPodAutoscaler,
    mut status: Value,
    conditions: Vec<Value>,
    events: Vec<Step>,
    writes: Vec<Step>,
) -> Plan {
    status["conditions"] = conditions.into();
    status["observedGeneration"] = json!(autoscaler.metadata.generation);
    let mut plan = Plan::nothing();
    plan.then(writes);
    let stored = json!(autoscaler.status);
    if let Some(patch) = object::status_patch(&stored, status) {
        plan.then(events);
        let patch = object::guarded(autoscaler, json!({"status": patch}));
        let target = object::target(&KIND, autoscaler);
        plan.then([Action::Patch { target, subresource: Some("status"), patch }.into()]);
    }
    plan
}

#[cfg(test)]
mod tests;
