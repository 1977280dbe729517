//! The disruption controller: how many pods of a PodDisruptionBudget may be evicted now.
//!
//! The API server subtracts each eviction from `disruptionsAllowed` and notes the pod in
//! `disruptedPods`, until this controller has seen the pod's deletion.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::Index;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::selector::LabelSelector;
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use kontiki_schema::typed::policy_v1;
use serde::Serialize;
use serde_json::{Value, json};

use super::cluster::scales::ReadError;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::limits::DISRUPTION_TIMEOUT;
use super::plan::{Attempt, Plan, Step};
use super::pods::{self, Rounding};

#[derive(Debug)]
pub(crate) struct Budgets;

const COMPONENT: &str = "controllermanager";
const KIND: Resource = Resource::POD_DISRUPTION_BUDGET;

/// The reason of the condition `DisruptionAllowed`.
#[derive(Clone, Copy, PartialEq, Serialize)]
enum Reason {
    SufficientPods,
    InsufficientPods,
    SyncFailed,
}

/// How many pods a budget covers, and how many of them must stay healthy.
struct Expected {
    pods: i64,
    healthy: i64,
}

/// Why the replicas that the pods' owners want are unknown.
#[derive(Debug, thiserror::Error)]
enum ScaleError {
    /// The first read of a `scale` is planned, and leads to another reconcile.
    #[error("the scale has not been read yet")]
    NotRead,
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    #[error("found no controllers for pod {0:?}")]
    NoController(String),
}

impl Controller for Budgets {
    fn name(&self) -> &'static str {
        "disruption-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::PodDisruptionBudget(change) => keys.push(change.object().key()),
            Changed::Pod(change) => change
                .old
                .iter()
                .chain(&change.new)
                .for_each(|pod| budgets_of(cluster, pod, keys)),
            Changed::Deployment(change) if change.alters(|deployment| deployment.spec.replicas) => {
                for set in cluster.replica_sets.owned_by(change.object().as_ref()) {
                    budgets_below(cluster, set.as_ref(), keys);
                }
            }
            Changed::ReplicaSet(change)
                if change.alters(|set| (set.spec.replicas, set.controller())) =>
            {
                budgets_below(cluster, change.object().as_ref(), keys);
            }
            Changed::StatefulSet(change) if change.alters(|set| set.spec.replicas) => {
                budgets_below(cluster, change.object().as_ref(), keys);
            }
            Changed::ReplicationController(change)
                if change.alters(|owner| owner.spec.as_ref()?.replicas) =>
            {
                budgets_below(cluster, change.object().as_ref(), keys);
            }
            Changed::Vertex(change) if cluster.has_only_metadata(change.object()) => {
                let owner = Index::Controller(change.object().uid.to_string());
                for pod in cluster.pods.by(&owner) {
                    budgets_of(cluster, pod, keys);
                }
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        match cluster.budgets.get(key) {
            Some(budget) => sync(cluster, budget, now),
            None => Plan::nothing(),
        }
    }
}

/// The budgets that may cover the pod.
fn budgets_of(cluster: &Cluster, pod: &Pod, keys: &mut Vec<Key>) {
    keys.extend(cluster.budgets.selecting(pod).map(|budget| budget.key()));
}

/// The budgets that may cover pods of the owner.
fn budgets_below(cluster: &Cluster, owner: &impl Object, keys: &mut Vec<Key>) {
    if cluster
        .budgets
        .in_namespace(owner.namespace())
        .next()
        .is_some()
    {
        cluster
            .pods
            .owned_by(owner)
            .for_each(|pod| budgets_of(cluster, pod, keys));
    }
}

fn sync(cluster: &Cluster, budget: &PodDisruptionBudget, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    // An absent selector selects nothing, and an empty one everything.
    let selector = budget
        .spec
        .as_ref()
        .and_then(|spec| LabelSelector::of_object(spec.selector.as_ref()?));
    let pods = selector
        .map(|selector| cluster.pods.selected(budget.namespace(), &selector))
        .unwrap_or_default();

    let disrupted = disrupted(budget, &pods, now);
    if let Some(first) = disrupted.values().map(|time| time.0).min() {
        plan.wake(first.min(now) + DISRUPTION_TIMEOUT);
    }

    if depends_on_scale(budget) {
        read_scales(cluster, &pods, now, &mut plan);
    }

    let (status, events) = match expected(cluster, budget, &pods) {
        Ok(expected) => (
            status(budget, &pods, expected, &disrupted, now),
            notices(budget, &pods, &disrupted),
        ),
        Err(ScaleError::NotRead) => return plan,
        Err(error) => {
            let message = format!("Failed to calculate the number of expected pods: {error}");
            let status = failed_status(budget, &error, now);
            (
                status,
                vec![warning(budget, "CalculateExpectedPodCountFailed", message)],
            )
        }
    };

    if let Some(patch) = object::status_patch(&json!(budget.status), with_removals(budget, status))
    {
        plan.then(events.into_iter().map(Step::from));
        plan.patch_status(&KIND, budget, patch);
    }
    plan
}

fn depends_on_scale(budget: &PodDisruptionBudget) -> bool {
    budget.spec.as_ref().is_some_and(|spec| {
        spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
    })
}

/// Plans to read the scales of the pods' custom controllers, unless the cached ones are current.
fn read_scales(cluster: &Cluster, pods: &[&Arc<Pod>], now: Timestamp, plan: &mut Plan) {
    let owners = pods.iter().filter_map(|pod| cluster.custom_controller(pod));
    let owners: BTreeMap<_, _> = owners.map(|owner| (&owner.uid, owner)).collect();

    for (uid, owner) in owners {
        match cluster.scales.get(uid) {
            Some(scale) if scale.is_current(owner, now) => {
                if let Some(at) = scale.retry_at {
                    plan.wake(at);
                }
            }
            _ => plan.scale_reads.push(owner.clone()),
        }
    }
}

/// The Events that explain a new status.
fn notices(
    budget: &PodDisruptionBudget,
    pods: &[&Arc<Pod>],
    disrupted: &BTreeMap<String, Time>,
) -> Vec<EventRecord> {
    let mut events = Vec::new();
    if pods.is_empty() {
        events.push(EventRecord {
            warning: false,
            ..warning(budget, "NoPods", "The selector matches no pod".into())
        });
    }

    if depends_on_scale(budget)
        && let Some(pod) = pods.iter().find(|pod| pod.controller().is_none())
    {
        let message = format!(
            "Pod {} has no controller, so only an integer minAvailable can account for it",
            pod.name()
        );
        events.push(warning(budget, "UnmanagedPods", message));
    }

    let status = budget.status.as_ref();
    let noted = status.and_then(|status| status.disrupted_pods.as_ref());
    for pod in pods.iter().filter(|pod| !pod.is_terminating()) {
        let was_evicted = noted.is_some_and(|noted| noted.contains_key(pod.name()));
        if was_evicted && !disrupted.contains_key(pod.name()) {
            let message = format!("{} allowed an eviction that never happened", budget.key());
            events.push(EventRecord {
                about: object::reference(&Resource::POD, pod.as_ref()),
                ..warning(budget, "NotDeleted", message)
            });
        }
    }
    events
}

fn warning(budget: &PodDisruptionBudget, reason: &'static str, message: String) -> EventRecord {
    EventRecord {
        about: object::reference(&KIND, budget),
        component: COMPONENT,
        warning: true,
        reason,
        message,
    }
}

/// Evicted pods whose deletion has not arrived yet.
fn disrupted(
    budget: &PodDisruptionBudget,
    pods: &[&Arc<Pod>],
    now: Timestamp,
) -> BTreeMap<String, Time> {
    let noted = budget
        .status
        .iter()
        .flat_map(|status| status.disrupted_pods.iter().flatten());
    let is_pending = |name: &str| {
        pods.iter()
            .any(|pod| pod.name() == name && !pod.is_terminating())
    };
    noted
        .filter(|(name, time)| is_pending(name) && time.0 >= now - DISRUPTION_TIMEOUT)
        .map(|(name, time)| (name.clone(), time.clone()))
        .collect()
}

fn expected(
    cluster: &Cluster,
    budget: &PodDisruptionBudget,
    pods: &[&Arc<Pod>],
) -> Result<Expected, ScaleError> {
    let spec = budget.spec.clone().unwrap_or_default();
    if let Some(limit) = &spec.max_unavailable {
        let scale = scale(cluster, pods)?;
        let healthy = (scale - pods::part_of(Some(limit), scale, Rounding::Up)).max(0);
        return Ok(Expected {
            pods: scale,
            healthy,
        });
    }

    match &spec.min_available {
        Some(IntOrString::Int(number)) => Ok(Expected {
            pods: i64::try_from(pods.len()).unwrap_or(i64::MAX),
            healthy: i64::from(*number),
        }),
        Some(percentage) => {
            let scale = scale(cluster, pods)?;
            Ok(Expected {
                pods: scale,
                healthy: pods::part_of(Some(percentage), scale, Rounding::Up),
            })
        }
        None => Ok(Expected {
            pods: 0,
            healthy: 0,
        }),
    }
}

/// The replicas that the pods' owners want in total.
fn scale(cluster: &Cluster, pods: &[&Arc<Pod>]) -> Result<i64, ScaleError> {
    let mut scales = BTreeMap::new();
    for pod in pods {
        let Some(owner) = pod.controller() else {
            continue;
        };
        let key = Key::new(pod.namespace(), &owner.name);
        let found = match owner.kind.as_str() {
            // First, because a custom kind may have the name of a built-in one.
            _ if cluster.custom_controller(pod).is_some() => {
                let uid = owner.uid.as_str();
                let scale = cluster.scales.get(uid).ok_or(ScaleError::NotRead)?;
                let replicas = scale.replicas.clone()?;
                Some((uid, Some(replicas)))
            }
            "ReplicationController" => own(cluster.replication_controllers.get(&key), &owner.uid)
                .map(|it| (it.uid(), it.spec.as_ref().and_then(|spec| spec.replicas))),
            "StatefulSet" => own(cluster.stateful_sets.get(&key), &owner.uid)
                .map(|set| (set.uid(), set.spec.replicas)),
            "ReplicaSet" => own(cluster.replica_sets.get(&key), &owner.uid).map(|set| {
                let deployment = set.controlled_by(&Resource::DEPLOYMENT);
                let deployment =
                    deployment.and_then(|deployment| cluster.deployments.get(&deployment));
                deployment.map_or((set.uid(), set.spec.replicas), |found| {
                    (found.uid(), found.spec.replicas)
                })
            }),
            _ => None,
        };

        let (uid, replicas) =
            found.ok_or_else(|| ScaleError::NoController(pod.name().to_owned()))?;
        // By uid, so that an owner counts once for all of its pods.
        scales.insert(uid, i64::from(replicas.unwrap_or(1)));
    }
    Ok(scales.values().sum())
}

/// Another object may have the name of the owner.
fn own<'a, K: Object>(found: Option<&'a Arc<K>>, uid: &str) -> Option<&'a Arc<K>> {
    found.filter(|found| found.uid() == uid)
}

fn status(
    budget: &PodDisruptionBudget,
    pods: &[&Arc<Pod>],
    expected: Expected,
    disrupted: &BTreeMap<String, Time>,
    now: Timestamp,
) -> Value {
    let is_healthy = |pod: &&&Arc<Pod>| {
        !pod.is_terminating() && !disrupted.contains_key(pod.name()) && pods::is_ready(pod)
    };
    let healthy = i64::try_from(pods.iter().filter(is_healthy).count()).unwrap_or(i64::MAX);
    let allowed = if expected.pods > 0 {
        (healthy - expected.healthy).max(0)
    } else {
        0
    };

    let reason = if allowed > 0 {
        Reason::SufficientPods
    } else {
        Reason::InsufficientPods
    };
    json!({
        "observedGeneration": budget.metadata.generation,
        "currentHealthy": healthy,
        "desiredHealthy": expected.healthy,
        "expectedPods": expected.pods,
        "disruptionsAllowed": allowed,
        "disruptedPods": disrupted,
        "conditions": conditions(budget, reason, "", now),
    })
}

/// Fails safe: without the expected count, no eviction is known to be harmless.
fn failed_status(budget: &PodDisruptionBudget, error: &ScaleError, now: Timestamp) -> Value {
    let conditions = conditions(budget, Reason::SyncFailed, &error.to_string(), now);

    let mut status = json!(budget.status.clone().unwrap_or_default());
    let mut edited = policy_v1::PodDisruptionBudgetStatus::edit(&mut status);
    edited.disruptions_allowed().set(0);
    edited.conditions().set_items(conditions);
    status
}

/// The condition `DisruptionAllowed`, as the only one.
fn conditions(
    budget: &PodDisruptionBudget,
    reason: Reason,
    message: &str,
    now: Timestamp,
) -> Vec<Value> {
    let status = ConditionStatus::from(reason == Reason::SufficientPods);
    let old = budget
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let (own, others): (Vec<_>, Vec<_>) = old.partition(|old| old.type_ == "DisruptionAllowed");
    let since = own
        .first()
        .filter(|old| old.status == status.name())
        .map(|old| old.last_transition_time.clone());

    let own = json!({
        "type": "DisruptionAllowed", "status": status, "reason": reason, "message": message,
        "observedGeneration": budget.metadata.generation.unwrap_or(0),
        "lastTransitionTime": since.unwrap_or_else(|| object::time(now)),
    });
    let others = others.into_iter().map(|other| json!(other));
    std::iter::once(own).chain(others).collect()
}

/// A merge patch has to name the pods that it removes.
fn with_removals(budget: &PodDisruptionBudget, mut status: Value) -> Value {
    let old = budget
        .status
        .as_ref()
        .and_then(|status| status.disrupted_pods.as_ref());

    match &mut status["disruptedPods"] {
        Value::Object(wanted) if !wanted.is_empty() => {
            for name in old.into_iter().flat_map(BTreeMap::keys) {
                wanted.entry(name).or_insert(Value::Null);
            }
        }
        none => *none = Value::Null,
    }
    status
}

#[cfg(test)]
mod tests;
