//! The volumes of pods: on which nodes they can be used, and what is left to do before a pod can
//! run there.
//!
//! A claim that waits for its first consumer gets a volume once its pod has a node. The pod is only
//! bound to the node when all its claims are bound.

mod limits;
mod score;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use kontiki_informers::action::Action;
use kontiki_informers::cache::{Change, Index, ObjectCache};
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::volumes::claim_phase;
use kontiki_informers::{capacity, object, volumes};
use kontiki_rules::keywords::{AccessMode, ClaimPhase, Keyword};
use kontiki_rules::kubelet::is_kubelet;
use kontiki_rules::local_volumes::MOVE;
use serde_json::json;

use crate::refusal::Refusal;

/// Why a node cannot run a pod, in upstream's words.
const WRONG_NODE: &str = "node(s) didn't match PersistentVolume's node affinity";
const NOTHING_TO_BIND: &str = "node(s) didn't find available persistent volumes to bind";
const WRONG_ZONE: &str = "node(s) had no available volume zone";
const NO_ROOM: &str = "node(s) did not have enough free storage";
const TAKEN: &str = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by \
                     another pod";
/// Upstream has no such reason.
const MOVING: &str = "node(s) unavailable while a local volume is being moved";
const VOLUME_MISSING: &str =
    "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";

/// The caches of claims, volumes and their drivers.
#[derive(Clone, Debug)]
pub struct Storage {
    pub claims: ObjectCache<PersistentVolumeClaim>,
    pub volumes: ObjectCache<PersistentVolume>,
    pub classes: ObjectCache<StorageClass>,
    pub csi_nodes: ObjectCache<CSINode>,
    pub csi_drivers: ObjectCache<CSIDriver>,
    pub capacities: ObjectCache<CSIStorageCapacity>,
    /// By claim and pod uid, the nodes of pods whose [`Self::binding`] is being written.
    assumed: BTreeMap<(Key, String), String>,
    /// The volumes that those writes reserve, by name.
    assumed_volumes: BTreeMap<String, Claimant>,
}

/// Whom a volume is being reserved for.
#[derive(Clone, Debug)]
struct Claimant {
    claim: Key,
    pod_uid: String,
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            claims: ObjectCache::default(),
            volumes: ObjectCache::new(volumes::index),
            classes: ObjectCache::default(),
            csi_nodes: ObjectCache::default(),
            csi_drivers: ObjectCache::default(),
            capacities: ObjectCache::new(capacity::index),
            assumed: BTreeMap::new(),
            assumed_volumes: BTreeMap::new(),
        }
    }
}

/// The claims of a pod, by what they need.
#[derive(Debug, Default)]
pub struct PodVolumes<'a> {
    /// The volumes of bound claims; `None` for one that does not exist.
    bound: Vec<Option<&'a Arc<PersistentVolume>>>,
    /// Claims that get a volume on the pod's node, the smallest first.
    pub(crate) waiting: Vec<&'a Arc<PersistentVolumeClaim>>,
    /// The claims that only one pod may use.
    pub(crate) exclusive: BTreeSet<Key>,
    /// Whether another pod uses one of them.
    pub(crate) is_taken: bool,
}

/// How a waiting claim gets its volume.
#[derive(Debug)]
enum Source<'a> {
    Existing(&'a Arc<PersistentVolume>),
    Provisioner,
}

/// The state of a pod's claims after a node has been chosen for them.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Bound,
    Pending,
    /// The pod needs another node, or another attempt.
    Undone,
}

impl Storage {
    pub fn is_listed(&self) -> bool {
        self.claims.is_listed()
            && self.volumes.is_listed()
            && self.classes.is_listed()
            && self.csi_nodes.is_listed()
            && self.csi_drivers.is_listed()
            && self.capacities.is_listed()
    }

    /// The first claim that the pod refers to and that is unknown. It may exist, because the pod
    /// can arrive before it.
    pub fn missing_claim(&self, pod: &Pod) -> Option<Key> {
        let mut named = volumes::claims_of(pod).filter(|(volume, _)| volume.ephemeral.is_none());
        named
            .find(|(_, key)| self.claims.get(key).is_none())
            .map(|(_, key)| key)
    }

    /// The pod's volumes. `is_in_use` tells whether another pod uses a claim.
    ///
    /// # Errors
    /// Why the pod cannot run anywhere yet.
    pub fn of_pod(
        &self,
        pod: &Pod,
        is_in_use: impl Fn(&Key) -> bool,
    ) -> Result<PodVolumes<'_>, String> {
        let mut found = PodVolumes::default();
        let mut has_unbound = false;
        for (volume, key) in volumes::claims_of(pod) {
            let name = &key.name;
            let claim = self.claims.get(&key).ok_or_else(|| match volume.ephemeral {
                Some(_) => {
                    format!("waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}")
                }
                None => format!("persistentvolumeclaim {name:?} not found"),
            })?;

            if claim_phase(claim) == Some(ClaimPhase::Lost) {
                let volume = volumes::volume_name(claim).unwrap_or_default();
                return Err(format!(
                    "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
                ));
            }
            if claim.is_terminating() {
                return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
            }
            if let Some(why) = volumes::foreign_claim(pod, volume, claim) {
                return Err(why);
            }

            let is_exclusive = volumes::access_modes(claim)
                .iter()
                .any(|mode| AccessMode::ReadWriteOncePod.is(mode));
            if is_exclusive {
                found.is_taken |= is_in_use(&key);
                found.exclusive.insert(key);
            }

            let class = volumes::class_of(claim, &self.classes);
            match volumes::volume_name(claim) {
                Some(volume) if volumes::is_bound(claim) => {
                    found.bound.push(self.volumes.get(&Key::cluster(volume)))
                }
                None if class.is_some_and(|class| volumes::waits_for_consumer(class)) => {
                    found.waiting.push(claim)
                }
                _ => has_unbound = true,
            }
        }

        if has_unbound {
            return Err("pod has unbound immediate PersistentVolumeClaims".to_owned());
        }

        // Several volumes of a pod may name the same claim.
        let mut seen = BTreeSet::new();
        found.waiting.retain(|claim| seen.insert(claim.key()));
        // As upstream, the smallest claim chooses its volume first, and then the pod's first.
        found
            .waiting
            .sort_by_key(|claim| volumes::requested_size(claim));
        Ok(found)
    }

    /// Why the pod's volumes cannot be used on the node.
    pub fn refusal(&self, found: &PodVolumes<'_>, node: &Node) -> Option<Refusal> {
        if found.is_taken {
            return Some(Refusal::for_now(TAKEN));
        }
        if found.bound.is_empty() && found.waiting.is_empty() {
            return None;
        }

        let is_elsewhere = |volume: &&Arc<PersistentVolume>| !volumes::is_reachable(volume, node);
        let is_moving = |volume: &&Arc<PersistentVolume>| volume.annotation(MOVE).is_some();
        let sources = self.sources(&found.waiting, node);
        let lacks_room =
            found
                .waiting
                .iter()
                .zip(sources.iter().flatten())
                .any(|(claim, source)| {
                    matches!(source, Source::Provisioner) && !self.has_room(claim, node)
                });

        let reasons = [
            (found.bound.iter().flatten().any(is_elsewhere), WRONG_NODE),
            (found.bound.iter().flatten().any(is_moving), MOVING),
            (sources.is_none(), NOTHING_TO_BIND),
            (lacks_room, NO_ROOM),
            (found.bound.iter().any(Option::is_none), VOLUME_MISSING),
        ];
        let reasons: Vec<_> = reasons
            .into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, reason)| reason.into())
            .collect();
        if !reasons.is_empty() {
            return Some(Refusal {
                reasons,
                is_final: true,
            });
        }

        let mut bound = found.bound.iter().flatten();
        bound
            .any(|volume| zones::conflict(volume, node))
            .then(|| Refusal::always(WRONG_ZONE))
    }

    /// The writes that have the waiting claims bound to volumes on the node.
    #[must_use]
    pub fn binding(&self, pod: &Pod, node: &Node) -> Vec<Action> {
        let write = |(claim, source): (&Arc<PersistentVolumeClaim>, Source<'_>)| match source {
            Source::Existing(volume) => volumes::reserve(volume, claim),
            Source::Provisioner
                if claim.annotation(volumes::SELECTED_NODE) == Some(node.name()) =>
            {
                None
            }
            Source::Provisioner => {
                let change =
                    json!({"metadata": {"annotations": {volumes::SELECTED_NODE: node.name()}}});
                let target = object::target(&Resource::PERSISTENT_VOLUME_CLAIM, claim.as_ref());
                Some(Action::Patch {
                    target,
                    subresource: None,
                    patch: object::guarded(claim.as_ref(), change),
                })
            }
        };
        self.choices(pod, node).filter_map(write).collect()
    }

    /// The pod's waiting claims, and how each gets its volume on the node.
    fn choices<'a>(
        &'a self,
        pod: &Pod,
        node: &Node,
    ) -> impl Iterator<Item = (&'a Arc<PersistentVolumeClaim>, Source<'a>)> + use<'a> {
        let waiting = self
            .of_pod(pod, |_| false)
            .map(|found| found.waiting)
            .unwrap_or_default();
        let sources = self.sources(&waiting, node).unwrap_or_default();

        waiting.into_iter().zip(sources)
    }

    /// Sends other pods with the same claims to this pod's node, until [`Self::forget`]. Otherwise
    /// pods that share several claims could each win one for another node, and none would ever run.
    ///
    /// Also keeps other claims from the volumes that it has chosen. Otherwise all pods of a burst
    /// would choose the same one, and all but one would back off.
    pub(crate) fn assume(&mut self, pod: &Pod, node: &Node) {
        let uid = || pod.uid().to_owned();
        let reserved = self
            .choices(pod, node)
            .filter_map(|(claim, source)| match source {
                Source::Existing(volume) => {
                    let claimant = Claimant {
                        claim: claim.key(),
                        pod_uid: uid(),
                    };
                    Some((volume.name().to_owned(), claimant))
                }
                Source::Provisioner => None,
            });
        let reserved: Vec<_> = reserved.collect();
        self.assumed_volumes.extend(reserved);

        for (_, key) in volumes::claims_of(pod) {
            self.assumed.insert((key, uid()), node.name().to_owned());
        }
    }

    pub(crate) fn forget(&mut self, pod: &Pod) {
        self.assumed_volumes
            .retain(|_, claimant| claimant.pod_uid != pod.uid());
        for (_, key) in volumes::claims_of(pod) {
            self.assumed.remove(&(key, pod.uid().to_owned()));
        }
    }

    fn assumed_node(&self, claim: &Key) -> Option<&str> {
        let ((key, _), node) = self
            .assumed
            .range((claim.clone(), String::new())..)
            .next()?;
        (key == claim).then_some(node.as_str())
    }

    /// Whether the pod's claims have been bound to volumes on the node.
    pub fn progress(&self, pod: &Pod, node: &Node) -> Progress {
        let state = |(_, key): (_, Key)| {
            let Some(claim) = self
                .claims
                .get(&key)
                .filter(|claim| !claim.is_terminating())
            else {
                return Progress::Undone;
            };
            let named =
                volumes::volume_name(claim).and_then(|name| self.volumes.get(&Key::cluster(name)));
            let volume =
                named.or_else(|| volumes::reserved(claim, self.volumes.by(&Index::Claim(key))));
            match volume {
                Some(volume) if !volumes::is_reachable(volume, node) => Progress::Undone,
                Some(_) if volumes::is_bound(claim) && !awaits_phase(claim) => Progress::Bound,
                Some(_) => Progress::Pending,
                None if claim.annotation(volumes::SELECTED_NODE) == Some(node.name()) => {
                    Progress::Pending
                }
                // A provisioner that gives up removes the annotation.
                None => Progress::Undone,
            }
        };

        let states: Vec<Progress> = volumes::claims_of(pod).map(state).collect();
        let has = |wanted| states.contains(&wanted);
        if has(Progress::Undone) {
            Progress::Undone
        } else if has(Progress::Pending) {
            Progress::Pending
        } else {
            Progress::Bound
        }
    }

    /// A volume for each claim, or a provisioner that can make one on the node. `None` unless all
    /// can have one.
    fn sources<'a>(
        &'a self,
        claims: &[&Arc<PersistentVolumeClaim>],
        node: &Node,
    ) -> Option<Vec<Source<'a>>> {
        let mut taken = BTreeSet::new();
        let mut sources = Vec::new();
        for claim in claims {
            let selected = claim.annotation(volumes::SELECTED_NODE);
            if selected
                .or_else(|| self.assumed_node(&claim.key()))
                .is_some_and(|selected| selected != node.name())
            {
                return None;
            }

            let reserved = volumes::reserved(claim, self.volumes.by(&Index::Claim(claim.key())));
            if reserved.is_some_and(|volume| !volumes::is_reachable(volume, node)) {
                return None;
            }

            let on_node = || {
                let is_free = |volume: &&Arc<PersistentVolume>| {
                    let assumed = self.assumed_volumes.get(volume.name());
                    assumed.is_none_or(|claimant| claimant.claim == claim.key())
                        && !taken.contains(volume.name())
                        && volumes::is_reachable(volume, node)
                };
                volumes::best_match(claim, self.volumes.by(&Index::Unbound).filter(is_free))
            };
            // With a selected node, provisioning has begun, so no other volume is looked for.
            let found = reserved.or_else(|| if selected.is_none() { on_node() } else { None });
            sources.push(match found {
                Some(volume) => {
                    taken.insert(volume.name());
                    Source::Existing(volume)
                }
                None if self.can_provision(claim, node) => Source::Provisioner,
                None => return None,
            });
        }
        Some(sources)
    }

    /// True if the claim's driver does not publish its capacity.
    fn has_room(&self, claim: &PersistentVolumeClaim, node: &Node) -> bool {
        self.class_with_capacity(claim).is_none_or(|class| {
            capacity::has_room(
                &self.capacities,
                class.name(),
                volumes::requested_size(claim),
                node,
            )
        })
    }

    /// The claim's class, if its driver publishes its capacity.
    fn class_with_capacity(&self, claim: &PersistentVolumeClaim) -> Option<&Arc<StorageClass>> {
        let is_published = |class: &&Arc<StorageClass>| {
            let driver = self.csi_drivers.get(&Key::cluster(&class.provisioner));
            driver.is_some_and(|driver| driver.spec.storage_capacity == Some(true))
        };
        volumes::class_of(claim, &self.classes).filter(is_published)
    }

    fn can_provision(&self, claim: &PersistentVolumeClaim, node: &Node) -> bool {
        let Some(class) = volumes::class_of(claim, &self.classes) else {
            return false;
        };
        // The directory is made by Kontiki's own agent.
        if class.provisioner == volumes::LOCAL_PROVISIONER && is_kubelet(node) {
            return false;
        }

        let topologies = class.allowed_topologies.as_deref().unwrap_or_default();
        let is_allowed = topologies.is_empty()
            || topologies.iter().any(|term| {
                let mut labels = term.match_label_expressions.iter().flatten().peekable();
                labels.peek().is_some()
                    && labels.all(|label| {
                        node.label(&label.key)
                            .is_some_and(|value| label.values.iter().any(|v| v == value))
                    })
            });

        class.provisioner != volumes::NO_PROVISIONER
            && volumes::local_obstacle(claim, class).is_none()
            && is_allowed
    }
}

/// The controller writes the phase after the binding. Clients expect it once the pod has its node.
fn awaits_phase(claim: &PersistentVolumeClaim) -> bool {
    claim_phase(claim) == Some(ClaimPhase::Pending)
        && claim.annotation(volumes::BOUND_BY_CONTROLLER).is_some()
}

/// Whether the change may make a pod schedulable.
pub(crate) fn may_help(change: &Change<PersistentVolumeClaim>) -> bool {
    let state = |claim: &Arc<PersistentVolumeClaim>| {
        (
            volumes::is_bound(claim),
            claim.annotation(volumes::SELECTED_NODE).map(str::to_owned),
        )
    };
    change.new.is_some() && change.old.as_ref().map(state) != change.new.as_ref().map(state)
}

#[cfg(test)]
mod tests;
