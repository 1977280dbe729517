//! Applies watch events to the view, and retries the pods that they may help.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolumeClaim, Pod};
use kontiki_informers::cache::Change;
use kontiki_informers::object::Object;
use kontiki_informers::pods;
use kontiki_informers::volumes::claims_of;
use kontiki_informers::watched::Watched;

use super::{Driver, is_ours, nominated_node};
use crate::neighbours;
use crate::view::terms::PodLabels;
use crate::view::volumes;

impl Driver {
    pub(super) fn feed(&mut self, event: Watched) {
        match event {
            Watched::Pod(feed) => {
                for change in self.pods.feed(feed) {
                    self.contain(change.object(), |driver| driver.pod_changed(&change));
                }
            }
            Watched::Node(feed) => {
                for change in self.nodes.feed(feed) {
                    self.contain_node(change.object(), |driver| driver.node_changed(&change));
                }
            }
            Watched::PersistentVolumeClaim(feed) => {
                for change in self.view.storage.claims.feed(feed) {
                    self.claim_changed(&change);
                }
                self.bind_waiting();
            }
            Watched::PersistentVolume(feed) => {
                let changes = self.view.storage.volumes.feed(feed);
                if changes.iter().any(|change| change.new.is_some()) {
                    self.queue.cluster_changed(self.clock.now());
                }
                self.bind_waiting();
            }
            Watched::Namespace(feed) => {
                for change in self.view.namespaces.feed(feed) {
                    let labels = |namespace: &Option<Arc<Namespace>>| {
                        namespace.as_ref()?.metadata.labels.clone()
                    };
                    if labels(&change.old) != labels(&change.new) {
                        self.queue.cluster_changed(self.clock.now());
                    }
                }
            }
            // Budgets and owners only affect preferences, so their changes retry no pod.
            Watched::PodDisruptionBudget(feed) => drop(self.view.budgets.feed(feed)),
            Watched::Service(feed) => drop(self.view.owners.services.feed(feed)),
            Watched::ReplicationController(feed) => {
                drop(self.view.owners.replication_controllers.feed(feed))
            }
            Watched::ReplicaSet(feed) => drop(self.view.owners.replica_sets.feed(feed)),
            Watched::StatefulSet(feed) => drop(self.view.owners.stateful_sets.feed(feed)),
            Watched::CSINode(feed) => {
                self.view.storage.csi_nodes.feed(feed);
                self.queue.cluster_changed(self.clock.now());
            }
            Watched::CSIDriver(feed) => {
                self.view.storage.csi_drivers.feed(feed);
                self.queue.cluster_changed(self.clock.now());
            }
            Watched::CSIStorageCapacity(feed) => {
                let changes = self.view.storage.capacities.feed(feed);
                if changes.iter().any(|change| change.new.is_some()) {
                    self.queue.cluster_changed(self.clock.now());
                }
            }
            Watched::StorageClass(feed) => {
                let changes = self.view.storage.classes.feed(feed);
                if changes.iter().any(|change| change.new.is_some()) {
                    self.queue.cluster_changed(self.clock.now());
                    self.queue.claims_changed(|_| true);
                }
            }
            other => self.feed_devices(other),
        }
    }

    pub(super) fn claim_changed(&mut self, change: &Change<PersistentVolumeClaim>) {
        if volumes::may_help(change) {
            self.queue.cluster_changed(self.clock.now());
        }
        let claim = change.object().key();
        let pods = &self.pods;
        let uses = |pod: &Arc<Pod>| claims_of(pod).any(|(_, key)| key == claim);
        self.queue
            .claims_changed(|pod| pods.get(pod).is_some_and(uses));
    }

    fn pod_changed(&mut self, change: &Change<Pod>) {
        let now = self.clock.now();
        let pod = change.object();
        let key = pod.key();
        let is_deleted = change.new.is_none();
        let is_withdrawn =
            |old: &Arc<Pod>| nominated_node(old).is_some() && nominated_node(pod).is_none();
        let is_freed =
            change.old.as_ref().is_some_and(is_withdrawn) && self.view.forget_nomination(&key);

        if self.view.update(pod, is_deleted) || is_freed || is_relabelled(change) {
            self.queue.cluster_changed(now);
        } else if is_placed(change) {
            // One more pod frees nothing. It only helps pods whose rules wait for it.
            let labels = PodLabels::of(pod);
            let pods = &self.pods;
            let namespaces = &self.view.namespaces;
            let waits_for =
                |waiting: &Arc<Pod>| neighbours::waits_for(waiting, &labels, namespaces);
            self.queue
                .changed_for(now, |waiting| pods.get(waiting).is_some_and(waits_for));
        }

        if is_deleted || !is_ours(pod, &self.view.profiles) {
            self.queue.remove(&key);
            self.allocator.long_searches.remove(&key);
            self.waiting.remove(&key);
            if pods::node_name(pod).is_none() && self.view.displace(&key) {
                self.queue.cluster_changed(now);
            }
            return;
        }

        let priority = crate::view::priority(pod);
        let differs = |old: &Arc<Pod>| {
            old.spec != pod.spec
                || change.alters(|pod| pod.status.as_ref()?.resource_claim_statuses.as_ref())
        };
        let is_changed = change.old.as_ref().is_some_and(differs) || is_relabelled(change);
        self.queue.add(&key, pod.uid(), priority, is_changed, now);
    }

    fn node_changed(&mut self, change: &Change<Node>) {
        match &change.new {
            Some(node) => {
                self.view.set_node(Arc::clone(node));
                if change.old.as_ref().is_none_or(|old| may_help(old, node)) {
                    self.queue.cluster_changed(self.clock.now());
                }
            }
            None => {
                self.view.remove_node(change.object().name());
                // Its domains no longer count for topology spread constraints.
                self.queue.cluster_changed(self.clock.now());
                self.bind_waiting();
            }
        }
    }
}

/// Whether the pod has just got a node.
fn is_placed(change: &Change<Pod>) -> bool {
    change
        .old
        .as_ref()
        .is_none_or(|old| pods::node_name(old).is_none())
        && change
            .new
            .as_ref()
            .is_some_and(|new| pods::node_name(new).is_some())
}

fn is_relabelled(change: &Change<Pod>) -> bool {
    let Change {
        old: Some(old),
        new: Some(new),
    } = change
    else {
        return false;
    };
    old.metadata.labels != new.metadata.labels
}

/// Whether the change may allow more pods on the node, unlike a heartbeat.
fn may_help(old: &Node, new: &Node) -> bool {
    let allocatable = |node: &Node| node.status.as_ref().and_then(|s| s.allocatable.clone());
    old.spec != new.spec
        || old.metadata.labels != new.metadata.labels
        || allocatable(old) != allocatable(new)
}
