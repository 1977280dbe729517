//! The PersistentVolume controller: binds claims to volumes, and reclaims volumes whose claim is
//! gone.
//!
//! A key without a namespace is a volume, all others are claims. Each reconcile writes an object at
//! most once, and the result of that write leads to the next step. The volume is written first: if
//! two claims want the same one, the second write fails, because it is conditional on the
//! resourceVersion.

mod claim;
mod local;
mod provision;
mod volume;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::{object, volumes};
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::ConditionStatus;
use kontiki_rules::volumes::has_run;

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};
use super::pods;

#[derive(Debug)]
pub(crate) struct PersistentVolumes;

const COMPONENT: &str = "persistentvolume-controller";
const CLAIM: Resource = Resource::PERSISTENT_VOLUME_CLAIM;
const VOLUME: Resource = Resource::PERSISTENT_VOLUME;

impl Controller for PersistentVolumes {
    fn name(&self) -> &'static str {
        "persistent-volume-binder"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let pending = || cluster.claims.by(&Index::Unbound);
        match changed {
            Changed::PersistentVolumeClaim(change) => {
                let claim = change.object();
                keys.push(claim.key());
                keys.extend(volumes::volume_name(claim).map(Key::cluster));
                keys.extend(
                    cluster
                        .volumes
                        .by(&Index::Claim(claim.key()))
                        .map(|volume| volume.key()),
                );
            }
            Changed::PersistentVolume(change) => {
                let volume = change.object();
                keys.push(volume.key());
                keys.extend(
                    change
                        .old
                        .iter()
                        .chain(&change.new)
                        .filter_map(|volume| volumes::claimant(volume)),
                );

                let wants = |claim: &&Arc<PersistentVolumeClaim>| {
                    volumes::wanted_class(claim).unwrap_or_default() == volumes::class_name(volume)
                };
                if volumes::claimant(volume).is_none() {
                    let named = cluster.claims.by(&Index::Volume(volume.key()));
                    keys.extend(
                        named
                            .chain(pending().filter(wants))
                            .map(|claim| claim.key()),
                    );
                }
            }
            Changed::StorageClass(change) => {
                let class = change.object();
                let wants = |claim: &&Arc<PersistentVolumeClaim>| {
                    volumes::wanted_class(claim).is_none_or(|wanted| wanted == class.name())
                };
                keys.extend(pending().filter(wants).map(|claim| claim.key()));
            }
            // The claims of an unschedulable pod report what they wait for.
            Changed::Pod(change) => {
                let is_stuck = |pod: &&Arc<Pod>| {
                    pods::condition_status(pod, "PodScheduled") == Some(ConditionStatus::False)
                };
                let claims = change
                    .new
                    .iter()
                    .filter(is_stuck)
                    .flat_map(|pod| volumes::claims_of(pod));
                let is_pending = |key: &Key| {
                    cluster
                        .claims
                        .get(key)
                        .is_some_and(|claim| !volumes::is_bound(claim))
                };
                keys.extend(claims.map(|(_, key)| key).filter(is_pending));

                let used = change
                    .new
                    .iter()
                    .filter(|pod| has_run(pod))
                    .flat_map(|pod| volumes::claims_of(pod));
                let used = used.filter_map(|(_, claim)| crate::cluster::bound_to(cluster, &claim));
                keys.extend(
                    used.filter(|volume| volume::is_unused(volume))
                        .map(|volume| volume.key()),
                );
            }
            // The node is new or gone, for claims that wait for a volume there and for volumes to
            // be deleted.
            Changed::Node(change) if change.old.is_none() != change.new.is_none() => {
                let name = change.object().name();
                let is_on_node = |claim: &&Arc<PersistentVolumeClaim>| {
                    claim.annotation(volumes::SELECTED_NODE) == Some(name)
                };
                keys.extend(pending().filter(is_on_node).map(|claim| claim.key()));
                keys.extend(
                    cluster
                        .volumes
                        .by(&Index::Released)
                        .map(|volume| volume.key()),
                );
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, attempt: &Attempt, now: Timestamp) -> Plan {
        if key.namespace.is_empty() {
            cluster
                .volumes
                .get(key)
                .map_or_else(Plan::nothing, |volume| {
                    local::watch_move(volume, now, volume::sync(cluster, volume, attempt))
                })
        } else {
            cluster
                .claims
                .get(key)
                .map_or_else(Plan::nothing, |claim| claim::sync(cluster, claim))
        }
    }
}

fn claim_event(
    claim: &PersistentVolumeClaim,
    reason: &'static str,
    message: String,
) -> EventRecord {
    EventRecord {
        about: object::reference(&CLAIM, claim),
        component: COMPONENT,
        warning: false,
        reason,
        message,
    }
}

fn claim_warning(
    claim: &PersistentVolumeClaim,
    reason: &'static str,
    message: String,
) -> EventRecord {
    EventRecord {
        warning: true,
        ..claim_event(claim, reason, message)
    }
}

fn volume_event(volume: &PersistentVolume, reason: &'static str, message: String) -> EventRecord {
    EventRecord {
        about: object::reference(&VOLUME, volume),
        component: COMPONENT,
        warning: true,
        reason,
        message,
    }
}

#[cfg(test)]
mod tests;
