//! The garbage collector: deletes objects whose owners are all gone, and handles foreground and
//! orphan deletion.
//!
//! It works on the ownership graph, by uid. An owner that is missing from the graph may merely not
//! be cached yet, so the API confirms its absence before anything is deleted. References to kinds
//! without a watch are assumed to be valid.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::{Action, Propagation};
use kontiki_informers::ownership::{OwnerGraph, Vertex};
use kontiki_informers::resource::{Key, Target};
use kontiki_rules::events::EventRecord;
use kontiki_schema::typed::meta_v1;
use serde_json::json;

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::limits;
use super::plan::{Attempt, Plan, Step};

/// Keys are uids.
#[derive(Debug, Default)]
pub(crate) struct GarbageCollector;

pub(crate) const FOREGROUND: &str = "foregroundDeletion";
const ORPHAN: &str = "orphan";

impl Controller for GarbageCollector {
    fn name(&self) -> &'static str {
        "generic-garbage-collector"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let Changed::Vertex(change) = changed else {
            return;
        };

        // An owner may be waiting for this reference to go.
        let owners = change
            .old
            .iter()
            .chain(&change.new)
            .flat_map(|vertex| &vertex.owners);
        let waiting = owners.filter(|owner| {
            cluster
                .graph
                .get(&owner.uid)
                .is_some_and(|owner| owner.terminating)
        });
        keys.extend(waiting.map(|owner| Key::cluster(&owner.uid)));

        let is_present = |owner: &OwnerReference, vertex: &Vertex| {
            matches!(
                owner_state(&cluster.graph, vertex, owner),
                OwnerState::Present
            )
        };
        match &change.new {
            Some(new)
                if new.terminating || !new.owners.iter().all(|owner| is_present(owner, new)) =>
            {
                keys.push(Key::cluster(&*new.uid))
            }
            Some(_) => {}
            None => keys.extend(
                cluster
                    .graph
                    .dependents(&change.object().uid)
                    .map(|d| Key::cluster(&*d.uid)),
            ),
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let graph = &cluster.graph;
        let Some(vertex) = graph.get(&key.name) else {
            return Plan::nothing();
        };

        if vertex.terminating && cluster.awaits_list(now) {
            // Dependents of a kind that is not listed yet would be missed.
            return Plan {
                wake_at: Some(now + limits::UNLISTED_RETRY),
                ..Plan::nothing()
            };
        }

        if vertex.terminating && vertex.has_finalizer(ORPHAN) {
            orphan_dependents(graph, vertex)
        } else if vertex.waits_for_dependents() {
            wait_for_dependents(graph, vertex)
        } else if vertex.terminating || vertex.owners.is_empty() {
            Plan::nothing()
        } else {
            check_owners(graph, vertex)
        }
    }
}

/// Removes the references to the owner, and then its finalizer.
fn orphan_dependents(graph: &OwnerGraph, owner: &Vertex) -> Plan {
    let mut plan = Plan::nothing();
    plan.then(
        graph
            .dependents(&owner.uid)
            .map(|dependent| keep_owners(dependent, |o| *o.uid != *owner.uid)),
    );
    plan.then([drop_finalizer(owner, ORPHAN)]);
    plan
}

/// Deletes the dependents, and removes the owner's finalizer when none is left that blocks it.
fn wait_for_dependents(graph: &OwnerGraph, owner: &Vertex) -> Plan {
    // In a cycle, each object would wait for the next one forever.
    let waiting = waiting_for(graph, owner);
    let is_resolvable =
        |dependent: &&Vertex| !owner.resource.namespaced || dependent.resource.namespaced;
    let dependents = || graph.dependents(&owner.uid).filter(is_resolvable);
    let is_blocked = dependents().any(|d| blocks(d, &owner.uid) && !waiting.contains(&*d.uid));

    let mut checks = Vec::new();
    let mut writes = Vec::new();
    for dependent in dependents().filter(|d| !d.terminating) {
        let mut has_other = false;
        for other in dependent.owners.iter().filter(|o| *o.uid != *owner.uid) {
            match owner_state(graph, dependent, other) {
                OwnerState::NotCached(target) => checks.push(require_absent(target, other)),
                OwnerState::UnknownKind | OwnerState::Unresolvable => has_other = true,
                _ => {
                    let cached = graph.get(&other.uid);
                    has_other |= cached.is_some_and(|v| !v.waits_for_dependents());
                }
            }
        }

        let step = if has_other {
            keep_owners(dependent, |o| *o.uid != *owner.uid)
        } else {
            // Otherwise the deletion would only wait for the first generation of dependents.
            let has_dependents = graph.dependents(&dependent.uid).next().is_some();
            delete(
                dependent,
                if has_dependents {
                    Propagation::Foreground
                } else {
                    Propagation::Background
                },
            )
        };
        writes.push(step);
    }

    // In the same batch, so that a dependent that cannot be deleted does not block after all.
    writes.extend((!is_blocked).then(|| drop_finalizer(owner, FOREGROUND)));

    let mut plan = Plan::nothing();
    plan.then(checks);
    plan.then(writes);
    plan
}

/// The uids of the objects whose foreground deletion waits for this one, directly or through
/// others.
fn waiting_for<'a>(graph: &'a OwnerGraph, vertex: &'a Vertex) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut open = vec![vertex];
    while let Some(dependent) = open.pop() {
        let blocked = dependent
            .owners
            .iter()
            .filter(|owner| owner.block_owner_deletion == Some(true));
        let waiting = blocked
            .filter_map(|owner| graph.get(&owner.uid))
            .filter(|owner| owner.waits_for_dependents());
        open.extend(waiting.filter(|owner| found.insert(&*owner.uid)));
    }
    found
}

fn blocks(dependent: &Vertex, owner_uid: &str) -> bool {
    dependent
        .owners
        .iter()
        .any(|o| o.uid == owner_uid && o.block_owner_deletion == Some(true))
}

/// Deletes an object without living owners, and removes references to absent ones.
fn check_owners(graph: &OwnerGraph, vertex: &Vertex) -> Plan {
    let mut plan = Plan::nothing();
    let mut present = Vec::new();
    let mut waiting = Vec::new();
    let mut absent: Vec<&OwnerReference> = Vec::new();
    let mut checks: Vec<Step> = Vec::new();
    let mut warnings: Vec<Step> = Vec::new();
    for owner in &vertex.owners {
        match owner_state(graph, vertex, owner) {
            OwnerState::Present => present.push(owner),
            OwnerState::Waiting => waiting.push(owner),
            OwnerState::Deleted => absent.push(owner),
            OwnerState::NotCached(target) => {
                checks.push(require_absent(target, owner));
                absent.push(owner);
            }
            OwnerState::OtherNamespace => {
                warnings.push(invalid_owner(vertex, owner));
                absent.push(owner);
            }
            OwnerState::Unresolvable => return Plan::one(invalid_owner(vertex, owner)),
            OwnerState::UnknownKind => return plan,
        }
    }

    if absent.is_empty() && (waiting.is_empty() || present.is_empty()) {
        // Nothing to do, or handled when the owner is reconciled.
        return plan;
    }

    plan.then(warnings);
    // A failed check ends the plan, so an owner that is merely not cached keeps its dependents.
    plan.then(checks);
    if !present.is_empty() {
        plan.then([keep_owners(vertex, |o| present.contains(&o))]);
    } else if waiting.is_empty() {
        // As upstream, a finalizer that the object already has chooses the policy.
        let policy = if vertex.has_finalizer(ORPHAN) {
            Propagation::Orphan
        } else if vertex.has_finalizer(FOREGROUND) {
            Propagation::Foreground
        } else {
            Propagation::Background
        };
        plan.then([delete(vertex, policy)]);
    }
    plan
}

enum OwnerState {
    Present,
    /// The owner is in foreground deletion, waiting for dependents.
    Waiting,
    Deleted,
    /// The owner is not in the graph, so the API has to be queried.
    NotCached(Target),
    /// The owner is in another namespace, which makes the reference invalid.
    OtherNamespace,
    /// Namespaced, while the dependent is not. As upstream, such a dependent is never collected.
    Unresolvable,
    /// The owner's kind has no watch.
    UnknownKind,
}

fn owner_state(graph: &OwnerGraph, vertex: &Vertex, owner: &OwnerReference) -> OwnerState {
    let namespace = &vertex.key.namespace;
    // A reference has no namespace, so a cluster-scoped object cannot name a namespaced owner.
    if namespace.is_empty() && graph.resource_of(owner).is_some_and(|kind| kind.namespaced) {
        return OwnerState::Unresolvable;
    }

    if let Some(found) = graph.get(&owner.uid) {
        let at = &found.key.namespace;
        return if !at.is_empty() && at != namespace {
            OwnerState::OtherNamespace
        } else if found.waits_for_dependents() && blocks(vertex, &owner.uid) {
            OwnerState::Waiting
        } else {
            OwnerState::Present
        };
    }

    if graph.was_deleted(&owner.uid) {
        return OwnerState::Deleted;
    }
    match graph.resource_of(owner) {
        None => OwnerState::UnknownKind,
        Some(resource) => {
            let namespace = if resource.namespaced {
                namespace.as_str()
            } else {
                ""
            };
            OwnerState::NotCached(Target::new(resource.clone(), namespace, &owner.name))
        }
    }
}

fn require_absent(target: Target, owner: &OwnerReference) -> Step {
    let uid = owner.uid.clone();
    Action::RequireAbsent { target, uid }.into()
}

fn delete(vertex: &Vertex, propagation: Propagation) -> Step {
    Action::Delete {
        target: vertex.target(),
        uid: vertex.uid.to_string(),
        // The decision depends on the owners, and the object may just be adopted.
        resource_version: Some(vertex.resource_version.to_string()),
        grace_period_s: None,
        propagation: Some(propagation),
    }
    .into()
}

fn patch_metadata(vertex: &Vertex, mut metadata: serde_json::Value) -> Step {
    let mut edited = meta_v1::ObjectMeta::edit(&mut metadata);
    edited.resource_version().set(&*vertex.resource_version);
    edited.uid().set(&*vertex.uid);

    let patch = json!({"metadata": metadata});
    Action::Patch {
        target: vertex.target(),
        subresource: None,
        patch,
    }
    .into()
}

fn keep_owners(vertex: &Vertex, keep: impl Fn(&OwnerReference) -> bool) -> Step {
    let kept: Vec<&OwnerReference> = vertex.owners.iter().filter(|o| keep(o)).collect();
    patch_metadata(
        vertex,
        json!({"ownerReferences": (!kept.is_empty()).then_some(kept)}),
    )
}

fn drop_finalizer(vertex: &Vertex, finalizer: &str) -> Step {
    let kept: Vec<&String> = vertex
        .finalizers
        .iter()
        .filter(|f| *f != finalizer)
        .collect();
    patch_metadata(vertex, json!({"finalizers": kept}))
}

fn invalid_owner(vertex: &Vertex, owner: &OwnerReference) -> Step {
    let Vertex { resource, key, .. } = vertex;
    let about = ObjectReference {
        api_version: Some(resource.api_version()),
        kind: Some(resource.kind.to_string()),
        namespace: (!key.namespace.is_empty()).then(|| key.namespace.clone()),
        name: Some(key.name.clone()),
        uid: Some(vertex.uid.to_string()),
        ..ObjectReference::default()
    };

    let OwnerReference {
        api_version,
        kind,
        name,
        uid,
        ..
    } = owner;
    let message = format!(
        "ownerRef [{api_version}/{kind}, namespace: {}, name: {name}, uid: {uid}] does not exist in namespace {:?}",
        key.namespace, key.namespace
    );

    let reason = "OwnerRefInvalidNamespace";
    EventRecord {
        about,
        component: "garbage-collector-controller",
        warning: true,
        reason,
        message,
    }
    .into()
}

#[cfg(test)]
mod tests;
