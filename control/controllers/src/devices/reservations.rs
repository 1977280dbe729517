//! Keeps a claim's `reservedFor` to the pods that may run, and frees its devices after the last.
//!
//! A device that is released too early goes to two pods. So a pod loses its reservation only if the
//! cache shows that very pod as done, which is final, or if the API confirms that it is gone.
//!
//! Only claims with the scheduler's finalizer are deallocated. Others belong to whoever has
//! allocated them.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::object::{self, Object};
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_rules::devices::{self, FINALIZER};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::cluster::devices::{bound_pods, claim_keys, consumers};
use crate::cluster::{Changed, Cluster};
use crate::controller::Controller;
use crate::plan::{Attempt, Plan, Step};
use crate::{limits, pods};

const KIND: Resource = Resource::RESOURCE_CLAIM;

/// The keys of this controller are claims.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    /// The claims whose last plan was their deallocation. They lose the finalizer, unlike those
    /// that the scheduler is about to allocate. If a new leader misses one, its deletion does that.
    deallocated: Mutex<HashSet<Key>>,
}

impl Controller for Reservations {
    fn name(&self) -> &'static str {
        super::CLAIM_CONTROLLER
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::ResourceClaim(change) => keys.push(change.object().key()),
            Changed::Pod(change) if !cluster.resource_claims.is_empty() => {
                let pod = &**change.object();
                if change.new.is_none() || is_done(pod) {
                    keys.extend(claim_keys(pod));
                    // The pod's status may never have named them.
                    keys.extend(cluster.resource_claims.owned_by(pod).map(|it| it.key()));
                } else if pods::node_name(pod).is_some() {
                    let claims =
                        claim_keys(pod).filter_map(|key| cluster.resource_claims.get(&key));
                    keys.extend(
                        claims
                            .filter(|claim| waits_for(pod, claim))
                            .map(|it| it.key()),
                    );
                }
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let was_deallocated = self.deallocated.lock().remove(key);
        let mut plan = Plan::nothing();
        let Some(claim) = cluster.resource_claims.get(key).map(|claim| &**claim) else {
            return plan;
        };

        let is_allocated = claim
            .status
            .as_ref()
            .is_some_and(|it| it.allocation.is_some());
        let (mut wanted, confirmations) = remaining(cluster, claim);
        plan.then(confirmations);
        if is_allocated && !claim.is_terminating() {
            let room = limits::RESERVATIONS_MAX.saturating_sub(wanted.len());
            let waiting = bound_pods(cluster, claim).filter(|pod| waits_for(pod, claim));
            wanted.extend(waiting.take(room).map(|pod| consumer(pod)));
        }

        let is_changed = wanted != consumers(claim);
        let is_abandoned =
            wanted.is_empty() && (claim.is_terminating() || has_done_owner(cluster, claim));
        let is_ours_to_free = wanted.is_empty() && claim.has_finalizer(FINALIZER);

        if is_ours_to_free && is_allocated && (is_changed || is_abandoned) {
            self.deallocated.lock().insert(key.clone());
            plan.patch_status(
                &KIND,
                claim,
                json!({"reservedFor": null, "allocation": null}),
            );
        } else if is_changed {
            plan.patch_status(&KIND, claim, json!({"reservedFor": wanted}));
        } else if is_ours_to_free && !is_allocated && (was_deallocated || is_abandoned) {
            plan.then([object::patch(&KIND, claim, None, without_finalizer(claim)).into()]);
        } else if is_abandoned && !claim.is_terminating() {
            plan.then([
                Action::delete(object::target(&KIND, claim), claim.uid().to_owned()).into(),
            ]);
        }
        plan
    }
}

/// The consumers that stay, and what the API must confirm before the others go.
fn remaining(
    cluster: &Cluster,
    claim: &ResourceClaim,
) -> (Vec<ResourceClaimConsumerReference>, Vec<Step>) {
    let mut kept = Vec::new();
    let mut confirmations = Vec::new();
    for consumer in consumers(claim) {
        let is_pod =
            consumer.resource == "pods" && consumer.api_group.as_deref().is_none_or(str::is_empty);
        let target = Target::new(Resource::POD, claim.namespace(), &consumer.name);

        match cluster
            .pods
            .get(&target.key)
            .filter(|pod| pod.uid() == consumer.uid)
        {
            Some(pod) if is_pod && is_done(pod) => {}
            None if is_pod => {
                let uid = consumer.uid.clone();
                confirmations.push(Action::RequireAbsent { target, uid }.into());
            }
            _ => kept.push(consumer.clone()),
        }
    }
    (kept, confirmations)
}

/// Whether no container of the pod runs, or ever will.
fn is_done(pod: &Pod) -> bool {
    pods::is_finished(pod) || (pod.is_terminating() && pods::node_name(pod).is_none())
}

/// The garbage collector only deletes the claims of pods that are gone.
fn has_done_owner(cluster: &Cluster, claim: &ResourceClaim) -> bool {
    let owner = claim
        .controlled_by(&Resource::POD)
        .and_then(|key| cluster.pods.get(&key));
    owner.is_some_and(|pod| devices::is_owned_by(claim, pod) && is_done(pod))
}

/// Whether a pod on a node lacks its reservation, because it has bypassed the scheduler.
fn waits_for(pod: &Pod, claim: &ResourceClaim) -> bool {
    let is_shared =
        || devices::entries(pod).any(|entry| entry.resource_claim_name == claim.metadata.name);
    pods::is_active(pod)
        && !devices::is_reserved_for(claim, pod)
        && (devices::is_owned_by(claim, pod) || is_shared())
}

fn consumer(pod: &Pod) -> ResourceClaimConsumerReference {
    ResourceClaimConsumerReference {
        api_group: None,
        resource: "pods".to_owned(),
        name: pod.name().to_owned(),
        uid: pod.uid().to_owned(),
    }
}

fn without_finalizer(claim: &ResourceClaim) -> Value {
    let finalizers = claim.metadata.finalizers.iter().flatten();
    let others: Vec<_> = finalizers.filter(|name| *name != FINALIZER).collect();
    json!({"metadata": {"finalizers": others}})
}
