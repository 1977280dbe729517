//! The namespace controller: deletes the content of a terminating namespace, and then its
//! finalizer.
//!
//! Pods are deleted before the objects they use. The ownership graph may lag and does not contain
//! events, so before the finalizer `kubernetes` is removed, the API must confirm for every kind
//! that nothing is left.

mod conditions;

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::object::Object;
use kontiki_informers::ownership::Vertex;
use kontiki_informers::resource::{Key, Resource};
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan, Step};

/// The finalizer in a namespace's spec that this controller removes.
const FINALIZER: &str = "kubernetes";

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
        .any(|f| f == FINALIZER)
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

    let conditions = conditions::of(namespace, &remaining, attempt, now);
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
    let remaining = held.map(String::as_str).filter(|name| *name != FINALIZER);

    let mut object: Value =
        serde_json::to_value(namespace).expect("a namespace can be written as JSON");
    object["apiVersion"] = "v1".into();
    object["kind"] = "Namespace".into();

    let mut edited = core_v1::Namespace::edit(&mut object);
    edited.spec().create().finalizers().set_items(remaining);
    // Our status update in the previous batch has changed the resourceVersion.
    edited.metadata().resource_version().remove();

    Action::Finalize {
        name: namespace.name().to_owned(),
        object,
    }
    .into()
}

#[cfg(test)]
mod tests;
