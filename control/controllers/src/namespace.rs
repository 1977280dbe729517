//! The namespace controller: deletes the content of a terminating namespace, and then its
//! finalizer.
//!
//! Pods are deleted before the objects they use. The ownership graph may lag and does not contain
//! events, so before the finalizer `kubernetes` is removed, the API must confirm for every kind
//! that nothing is left.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::{Action, Failure};
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::ownership::Vertex;
use kontiki_informers::resource::{Key, Resource};
use serde_json::{Value, json};

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan, Step};

const CONTENT_FAILURE: &str = "NamespaceDeletionContentFailure";

#[derive(Debug)]
pub(crate) struct Namespaces;

impl Controller for Namespaces {
    fn name(&self) -> &'static str {
        "namespace-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        if let Changed::Namespace(change) = changed {
            keys.push(change.object().key());
        }

        // The plan and the conditions depend only on what exists, what is terminating, and what
        // holds it.
        let Changed::Vertex(change) = changed else {
            return;
        };
        if let (Some(old), Some(new)) = (&change.old, &change.new)
            && (old.terminating, &old.finalizers) == (new.terminating, &new.finalizers)
        {
            return;
        }

        let key = Key::cluster(&change.object().key.namespace);
        if cluster
            .namespaces
            .get(&key)
            .is_some_and(|namespace| namespace.is_terminating())
        {
            keys.push(key);
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, attempt: &Attempt, now: Timestamp) -> Plan {
        match cluster.namespaces.get(key) {
            Some(namespace) if namespace.is_terminating() && is_held(namespace) => {
                empty(cluster, namespace, attempt, now)
            }
            Some(_) | None => Plan::nothing(),
        }
    }
}

fn is_held(namespace: &Namespace) -> bool {
    namespace
        .spec
        .iter()
        .flat_map(|s| s.finalizers.iter().flatten())
        .any(|f| f == "kubernetes")
}

fn empty(cluster: &Cluster, namespace: &Namespace, attempt: &Attempt, now: Timestamp) -> Plan {
    let name = namespace.name();
    let mut plan = Plan::nothing();

    // An aggregated API may serve kinds that can only be read.
    let is_deletable = |vertex: &&Vertex| {
        let mut kinds = cluster.namespaced_kinds.iter().flatten();
        !cluster.has_only_metadata(vertex) || kinds.any(|kind| *kind == *vertex.resource)
    };
    let content = cluster.graph.in_namespace(name);
    let remaining: Vec<&Vertex> = content.filter(is_deletable).collect();

    let conditions = conditions(namespace, &remaining, attempt, now);
    if namespace
        .status
        .as_ref()
        .and_then(|s| s.conditions.as_ref())
        != conditions.as_ref()
    {
        plan.patch_status(
            &Resource::NAMESPACE,
            namespace,
            json!({"conditions": conditions}),
        );
    }

    if remaining.is_empty() {
        let kinds = cluster.namespaced_kinds.iter().flatten().cloned();
        plan.then(kinds.map(|resource| {
            Action::RequireEmpty {
                resource,
                namespace: name.to_owned(),
            }
            .into()
        }));
        plan.then([finalize(namespace)]);
        return plan;
    }

    let (pods, others): (Vec<&Vertex>, Vec<&Vertex>) =
        remaining.iter().partition(|v| *v.resource == Resource::POD);
    let next = if pods.is_empty() { others } else { pods };
    plan.then(next.into_iter().filter(|v| !v.terminating).map(deletion));
    plan
}

fn deletion(vertex: &Vertex) -> Step {
    Action::Delete {
        target: vertex.target(),
        uid: vertex.uid.to_string(),
        resource_version: None,
        grace_period_s: None,
        propagation: Some(kontiki_informers::action::Propagation::Background),
    }
    .into()
}

fn finalize(namespace: &Namespace) -> Step {
    let held = namespace
        .spec
        .iter()
        .flat_map(|s| s.finalizers.iter().flatten());
    let remaining: Vec<&String> = held.filter(|f| *f != "kubernetes").collect();

    let mut object: Value =
        serde_json::to_value(namespace).expect("a namespace can be written as JSON");
    object["apiVersion"] = "v1".into();
    object["kind"] = "Namespace".into();
    object["spec"] = json!({"finalizers": remaining});
    // Our status update in the previous batch has changed the resourceVersion.
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("resourceVersion");
    }
    Action::Finalize {
        name: namespace.name().to_owned(),
        object,
    }
    .into()
}

/// Upstream's conditions about what delays the deletion.
fn conditions(
    namespace: &Namespace,
    remaining: &[&Vertex],
    attempt: &Attempt,
    now: Timestamp,
) -> Option<Vec<NamespaceCondition>> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut finalizers: BTreeMap<&str, usize> = BTreeMap::new();
    for vertex in remaining.iter().filter(|v| v.terminating) {
        let resource = &*vertex.resource;
        // Upstream adds the dot even for the core group.
        *counts
            .entry(format!("{}.{}", resource.plural, resource.group))
            .or_default() += 1;
        for finalizer in &vertex.finalizers {
            *finalizers.entry(finalizer).or_default() += 1;
        }
    }

    let content: Vec<String> = counts
        .iter()
        .map(|(kind, n)| format!("{kind} has {n} resource instances"))
        .collect();
    let held: Vec<String> = finalizers
        .iter()
        .map(|(f, n)| format!("{f} in {n} resource instances"))
        .collect();

    let old = namespace
        .status
        .as_ref()
        .and_then(|s| s.conditions.as_deref())
        .unwrap_or_default();
    let error = content_failure(old, attempt);

    let facts = [
        (
            "NamespaceDeletionDiscoveryFailure",
            false,
            ("DiscoveryFailed", String::new()),
            (
                "ResourcesDiscovered",
                "All resources successfully discovered",
            ),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            false,
            ("GroupVersionParsingFailed", String::new()),
            (
                "ParsedGroupVersions",
                "All legacy kube types successfully parsed",
            ),
        ),
        (
            CONTENT_FAILURE,
            error.is_some(),
            ("ContentDeletionFailed", error.unwrap_or_default()),
            (
                "ContentDeleted",
                "All content successfully deleted, may be waiting on finalization",
            ),
        ),
        (
            "NamespaceContentRemaining",
            !content.is_empty(),
            (
                "SomeResourcesRemain",
                format!("Some resources are remaining: {}", content.join(", ")),
            ),
            ("ContentRemoved", "All content successfully removed"),
        ),
        (
            "NamespaceFinalizersRemaining",
            !held.is_empty(),
            (
                "SomeFinalizersRemain",
                format!(
                    "Some content in the namespace has finalizers remaining: {}",
                    held.join(", ")
                ),
            ),
            (
                "ContentHasNoFinalizers",
                "All content-preserving finalizers finished",
            ),
        ),
    ];

    // A namespace that goes at once needs no write.
    if old.is_empty() && facts.iter().all(|(_, holds, ..)| !holds) {
        return None;
    }

    let conditions: Vec<NamespaceCondition> = facts
        .into_iter()
        .map(|(kind, holds, bad, good)| {
            let known = old.iter().find(|c| c.type_ == kind);
            let (status, (reason, message)) = if holds {
                ("True", bad)
            } else {
                ("False", (good.0, good.1.to_owned()))
            };
            let since = known
                .filter(|c| c.status == status)
                .and_then(|c| c.last_transition_time.clone());
            NamespaceCondition {
                type_: kind.into(),
                status: status.into(),
                reason: Some(reason.into()),
                message: Some(message),
                last_transition_time: Some(since.unwrap_or_else(|| object::time(now))),
            }
        })
        .collect();
    Some(conditions)
}

/// The message of [`CONTENT_FAILURE`], if that holds.
fn content_failure(old: &[NamespaceCondition], attempt: &Attempt) -> Option<String> {
    match attempt.last.as_ref()? {
        // A conflict says nothing about the deletions. If it cleared the condition, two leaders
        // would set and clear it in turn.
        Failure::Conflict(_) => {
            let known = old.iter().find(|c| c.type_ == CONTENT_FAILURE);
            known.filter(|c| c.status == "True")?.message.clone()
        }
        failure if failure.is_stale_cache() => None,
        failure => Some(format!(
            "Failed to delete all resource types, 1 remaining: {failure}"
        )),
    }
}

#[cfg(test)]
mod tests;
