//! The DaemonSet controller: one pod on every node that the template accepts.
//!
//! [`nodes`] decides where pods belong, [`rollout`] replaces those of old templates. The scheduler
//! binds the pods; an affinity to the node's name leaves it no choice.

mod nodes;
mod rollout;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::catalog::selector::LabelSelector;
use kontiki_rules::events::EventRecord;
use serde_json::{Value, json};

use self::nodes::Fit;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, OutcomeEvents, Plan, Step};
use super::pods::names::Suffixes;
use super::{limits, pods};
use crate::revisions;
use crate::revisions::Revisions;

#[derive(Debug)]
pub(crate) struct DaemonSets;

/// The API server counts the changes of a template in this annotation.
const GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";
/// This label of a pod has the annotation's value at its creation.
const GENERATION_LABEL: &str = "pod-template-generation";
const COMPONENT: &str = "daemonset-controller";
const KIND: Resource = Resource::DAEMON_SET;

impl Controller for DaemonSets {
    fn name(&self) -> &'static str {
        "daemon-set-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::DaemonSet(change) => keys.push(change.object().key()),
            Changed::ControllerRevision(change) => {
                keys.extend(change.object().controlled_by(&KIND))
            }
            Changed::Pod(change) => {
                let pod = change.object();
                match pod.controller() {
                    Some(_) => keys.extend(pod.controlled_by(&KIND)),
                    None => {
                        let selects = |set: &&Arc<DaemonSet>| {
                            LabelSelector::of_object(&set.spec.selector)
                                .is_some_and(|selector| selector.matches(|key| pod.label(key)))
                        };
                        let sets = cluster.daemon_sets.selecting(pod.as_ref());
                        keys.extend(sets.filter(selects).map(|set| set.key()));
                    }
                }
            }
            Changed::Node(change) if affects_fit(change.old.as_deref(), change.new.as_deref()) => {
                keys.extend(cluster.daemon_sets.iter().map(|set| set.key()));
            }
            _ => {}
        }
    }

    fn can_wait(&self, changed: &Changed) -> bool {
        match changed {
            Changed::DaemonSet(change) => !change.alters(|it| it.metadata.generation),
            _ => true,
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        match cluster
            .daemon_sets
            .get(key)
            .filter(|set| !set.is_terminating())
        {
            Some(set) => sync(cluster, set, now),
            None => Plan::nothing(),
        }
    }
}

/// Whether pods may fit a node now that did not before, or the reverse. Heartbeats change neither.
fn affects_fit(old: Option<&Node>, new: Option<&Node>) -> bool {
    let taints = |node: &Node| node.spec.as_ref().and_then(|spec| spec.taints.clone());
    match (old, new) {
        (Some(old), Some(new)) => {
            old.metadata.labels != new.metadata.labels || taints(old) != taints(new)
        }
        _ => true,
    }
}

/// A DaemonSet and all that its next step depends on.
struct View<'a> {
    set: &'a DaemonSet,
    /// Ordered by name.
    nodes: Vec<(&'a Arc<Node>, Fit)>,
    /// The pods, by node, oldest first.
    pods: BTreeMap<String, Vec<Arc<Pod>>>,
    hash: &'a str,
    now: Timestamp,
}

impl View<'_> {
    fn pods_on(&self, node: &str) -> &[Arc<Pod>] {
        self.pods.get(node).map_or(&[], Vec::as_slice)
    }

    fn min_ready(&self) -> Duration {
        Duration::from_secs(
            u64::try_from(self.set.spec.min_ready_seconds.unwrap_or(0)).unwrap_or(0),
        )
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pods::is_available(pod, self.min_ready(), self.now)
    }

    /// An upgrade of Kubernetes may give the same template a second revision. Its pods then have
    /// an old hash, and only their generation shows that they are current.
    fn is_updated(&self, pod: &Pod) -> bool {
        let generation = self.template_generation();
        pod.label(revisions::HASH_LABEL) == Some(self.hash)
            || (generation.is_some() && pod.label(GENERATION_LABEL) == generation)
    }

    fn template_generation(&self) -> Option<&str> {
        self.set.annotation(GENERATION_ANNOTATION)
    }
}

/// What to change: nodes that need a pod, and pods to delete.
#[derive(Default)]
struct Changes {
    create_on: Vec<String>,
    delete: Vec<Arc<Pod>>,
    events: Vec<Step>,
    wake_at: Option<Timestamp>,
}

fn sync(cluster: &Cluster, set: &DaemonSet, now: Timestamp) -> Plan {
    let Some(selector) = LabelSelector::of_object(&set.spec.selector) else {
        return Plan::nothing();
    };

    let pods::claims::Claims { owned, writes } =
        pods::claims::claim(cluster, &KIND, set, &selector, |_| true);
    let mut plan = Plan::nothing();
    plan.claim(&KIND, set, writes);

    let adoptions = revisions::adopt(cluster, &KIND, set, &selector);
    if !adoptions.is_empty() {
        plan.claim(&KIND, set, adoptions);
        return plan;
    }

    let history = Revisions::of(cluster, set);
    let update = match history.latest(
        cluster,
        (&KIND, set),
        &set.spec.template,
        revisions::HASH_LABEL,
    ) {
        Ok(revision) => revision,
        Err(write) => {
            plan.then([*write]);
            return plan;
        }
    };

    let probe = nodes::probe(&set.spec.template);
    let view = View {
        set,
        nodes: cluster
            .nodes
            .iter()
            .map(|node| (node, nodes::fit(&probe, node)))
            .collect(),
        pods: by_node(&owned),
        hash: update.label(revisions::HASH_LABEL).unwrap_or_default(),
        now,
    };

    if let Some(patch) = object::status_patch(&json!(set.status), status(&view)) {
        plan.patch_status(&KIND, set, patch);
    }

    let ready_at = owned
        .iter()
        .filter_map(|pod| pods::available_at(pod, view.min_ready()));
    if let Some(at) = ready_at.filter(|at| *at > now).min() {
        plan.wake(at);
    }

    // A rollout only advances once every node has the pods that it should.
    let mut changes = nodes::manage(&view);
    if changes.create_on.is_empty() && changes.delete.is_empty() {
        let wake_at = changes.wake_at;
        changes = rollout::next(&view);
        changes.wake_at = wake_at;
    }
    if let Some(at) = changes.wake_at {
        plan.wake(at);
    }

    plan.then(changes.events);
    let deletions = changes.delete.iter().take(limits::PODS_PER_SYNC_MAX);
    plan.then(deletions.map(|pod| pods::delete(pod, outcome_events(set))));
    if pods::can_create(cluster, set.namespace()) {
        plan.batches.extend(pods::slow_start(creations(
            cluster,
            &view,
            &changes.create_on,
        )));
    }

    let used = revisions::used(&owned);
    let is_used = |revision: &ControllerRevision| {
        let hash = revision.label(revisions::HASH_LABEL);
        hash.is_some_and(|hash| used.contains(hash))
    };
    // Unlike for a StatefulSet, old revisions count towards the limit while pods use them.
    let is_old = |revision: &ControllerRevision| revision.name() != update.name();
    plan.then(history.truncate(set.spec.revision_history_limit, is_old, is_used));
    plan
}

fn by_node(owned: &[Arc<Pod>]) -> BTreeMap<String, Vec<Arc<Pod>>> {
    let mut by_node: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in owned
        .iter()
        .filter(|pod| !(pods::is_finished(pod) && pod.is_terminating()))
    {
        if let Some(node) = nodes::node_of(pod) {
            by_node
                .entry(node.to_owned())
                .or_default()
                .push(Arc::clone(pod));
        }
    }

    // Duplicates are pruned from the end, so the oldest bound pod stays.
    let age = |pod: &Arc<Pod>| {
        (
            pods::node_name(pod).is_none(),
            pod.created_at(),
            pod.name().to_owned(),
        )
    };
    by_node.values_mut().for_each(|pods| pods.sort_by_key(age));
    by_node
}

fn outcome_events(set: &DaemonSet) -> OutcomeEvents {
    OutcomeEvents {
        about: object::reference(&KIND, set),
        component: COMPONENT,
        success: None,
        failure: None,
    }
}

fn event(set: &DaemonSet, warning: bool, reason: &'static str, message: String) -> Step {
    EventRecord {
        about: object::reference(&KIND, set),
        component: COMPONENT,
        warning,
        reason,
        message,
    }
    .into()
}

fn creations(cluster: &Cluster, view: &View<'_>, nodes: &[String]) -> Vec<Step> {
    let set = view.set;
    let namespace = view.set.namespace();
    if nodes.is_empty() {
        return Vec::new();
    }

    let count = nodes.len().min(pods::copies_per_sync(&set.spec.template));
    let suffixes = Suffixes::new(set.name(), set.uid());
    let seen = cluster.pods.recent_names(namespace, suffixes.prefix());
    let names = suffixes.fresh(seen, count, |name| pods::is_taken(cluster, namespace, name));

    let create = |(node, name): (&String, &String)| {
        let owner = object::controller_reference(&KIND, set);
        let mut pod = pods::from_template(&set.spec.template, namespace, name, owner);
        let labels = pod.metadata.labels.get_or_insert_default();
        labels.insert(revisions::HASH_LABEL.into(), view.hash.to_owned());
        if let Some(generation) = view.template_generation() {
            labels.insert(GENERATION_LABEL.into(), generation.to_owned());
        }
        if let Some(spec) = pod.spec.as_mut() {
            nodes::tolerate(spec);
            nodes::pin(spec, node);
        }
        pods::create(&pod, outcome_events(set))
    };
    nodes.iter().zip(&names).map(create).collect()
}

fn status(view: &View<'_>) -> Value {
    let mut desired = 0;
    let mut current = 0;
    let mut misscheduled = 0;
    let mut ready = 0;
    let mut available = 0;
    let mut updated = 0;
    for (node, fit) in &view.nodes {
        let first = view.pods_on(node.name()).first();
        if !fit.starts {
            misscheduled += i64::from(first.is_some());
            continue;
        }
        desired += 1;
        if let Some(pod) = first {
            current += 1;
            ready += i64::from(pods::is_ready(pod));
            available += i64::from(view.is_available(pod));
            updated += i64::from(view.is_updated(pod));
        }
    }

    json!({
        "observedGeneration": view.set.metadata.generation,
        "desiredNumberScheduled": desired,
        "currentNumberScheduled": current,
        "numberMisscheduled": misscheduled,
        "numberReady": ready,
        "updatedNumberScheduled": updated,
        "numberAvailable": available,
        "numberUnavailable": desired - available,
    })
}

#[cfg(test)]
mod tests;
