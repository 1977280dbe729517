//! The scheduler's view of the cluster: nodes, volumes, and the pods on nodes, including those
//! whose binding is in flight.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kontiki_informers::cache::ObjectCache;
use kontiki_informers::object::Object;
use kontiki_informers::pods;
use kontiki_informers::resource::Key;
use kontiki_rules::affinity;

use self::images::Images;
use self::node::{NodeView, PlacedPod};
use self::owners::Owners;
use self::register::{Register, Registered, Shared};
use self::terms::{PodLabels, Rule, Term};
use self::topology::Topology;
use self::volumes::Storage;
use super::devices::Inventory;
use super::profile::Profiles;
use super::resources::Request;
use super::{limits, resources};

mod images;
pub mod node;
mod owners;
pub(crate) mod register;
pub(crate) mod terms;
pub(crate) mod topology;
pub(crate) mod volumes;

/// The number of a node within one view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(usize);

impl NodeId {
    pub fn index(self) -> usize {
        self.0
    }
}

/// An existing node.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub id: NodeId,
    pub node: &'a Arc<Node>,
    pub view: &'a NodeView,
}

#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The nodes, by id. A vacant entry is used again.
    nodes: Vec<NodeView>,
    vacant: Vec<NodeId>,
    ids: HashMap<String, NodeId>,
    /// Existing nodes, ordered by name.
    existing: Vec<NodeId>,
    /// The node of each pod.
    placed: HashMap<Key, NodeId>,
    pod_labels: Register<PodLabels>,
    rules: Register<Rule>,
    /// The topologies that pods refer to, by label.
    topologies: BTreeMap<String, Topology>,
    pub namespaces: ObjectCache<Namespace>,
    pub owners: Owners,
    /// Pods for which others had to leave a node, by this node.
    nominated: BTreeMap<String, BTreeMap<Key, PlacedPod>>,
    pub budgets: ObjectCache<PodDisruptionBudget>,
    pub storage: Storage,
    pub devices: Inventory,
    pub images: Images,
    pub profiles: Profiles,
    /// How many pods on nodes have each priority.
    priorities: BTreeMap<i32, usize>,
    /// PersistentVolumeClaims of pods that have a node, with the number of these pods.
    claims_in_use: BTreeMap<Key, usize>,
}

impl ClusterView {
    /// Whether all objects but pods, nodes and devices are known.
    pub fn is_listed(&self) -> bool {
        self.storage.is_listed()
            && self.namespaces.is_listed()
            && self.owners.is_listed()
            && self.budgets.is_listed()
    }

    /// All node ids are below this number.
    pub fn id_end(&self) -> usize {
        self.nodes.len()
    }

    pub fn node_count(&self) -> usize {
        self.existing.len()
    }

    pub fn candidate(&self, name: &str) -> Option<Candidate<'_>> {
        self.position(name)
            .ok()
            .map(|position| self.node_at(position))
    }

    /// Existing nodes, ordered by name.
    pub fn nodes(&self) -> impl Iterator<Item = Candidate<'_>> {
        (0..self.existing.len()).map(|position| self.node_at(position))
    }

    /// Works like [`Self::node_at`], without reading the node.
    pub fn id_at(&self, position: usize) -> NodeId {
        self.existing[position]
    }

    /// The node at this position in the order of names.
    ///
    /// # Panics
    /// If there are not that many nodes.
    pub fn node_at(&self, position: usize) -> Candidate<'_> {
        let id = self.existing[position];
        let view = &self.nodes[id.0];
        Candidate {
            id,
            node: view.node.as_ref().expect("existing nodes have an object"),
            view,
        }
    }

    /// `None` if only pods refer to the node.
    pub fn candidate_of(&self, id: NodeId) -> Option<Candidate<'_>> {
        let view = &self.nodes[id.0];
        Some(Candidate {
            id,
            node: view.node.as_ref()?,
            view,
        })
    }

    pub fn node(&self, name: &str) -> Option<&Arc<Node>> {
        self.nodes[self.ids.get(name)?.0].node.as_ref()
    }

    /// Whether a pod on any node has a lower priority.
    pub fn has_below(&self, priority: i32) -> bool {
        self.priorities
            .first_key_value()
            .is_some_and(|(lowest, _)| *lowest < priority)
    }

    pub fn is_claim_in_use(&self, claim: &Key) -> bool {
        self.claims_in_use.contains_key(claim)
    }

    /// How many volumes of pods on nodes name the claim.
    pub(crate) fn uses_of_claim(&self, claim: &Key) -> usize {
        self.claims_in_use.get(claim).copied().unwrap_or(0)
    }

    /// Pods on nodes that the term is about, grouped by their labels.
    pub fn pods_of(&self, term: &Term) -> impl Iterator<Item = &Shared<PodLabels>> {
        let handles = term.look_handles(&self.namespaces);
        let found = handles
            .into_iter()
            .flat_map(|handle| self.pod_labels.find(&handle).collect::<Vec<_>>());
        found.filter(|entry| term.selects(&entry.what, &self.namespaces))
    }

    /// Rules of pods on nodes about a pod with these labels, with the number of these pods on
    /// each node.
    pub fn rules_about(
        &self,
        labels: &PodLabels,
    ) -> impl Iterator<Item = (&Rule, &BTreeMap<NodeId, usize>)> {
        let found = labels
            .handles()
            .into_iter()
            .flat_map(|handle| self.rules.find(&handle).collect::<Vec<_>>());
        let concerns = |entry: &&Shared<Rule>| entry.what.term.selects(labels, &self.namespaces);
        found
            .filter(concerns)
            .map(|entry| (entry.what.as_ref(), &entry.pods))
    }

    /// The domains of a label. Those that pods on nodes refer to are cached; others have to be
    /// computed.
    pub fn topology(&self, key: &str) -> Cow<'_, Topology> {
        self.cached_topology(key)
            .map_or_else(|| Cow::Owned(self.compute_topology(key)), Cow::Borrowed)
    }

    pub fn cached_topology(&self, key: &str) -> Option<&Topology> {
        self.topologies.get(key)
    }

    fn compute_topology(&self, key: &str) -> Topology {
        let mut topology = Topology::default();
        self.nodes()
            .for_each(|found| topology.set(found.id, found.node.label(key)));
        topology
    }

    /// Caches the topologies that the pod refers to.
    fn remember_topologies(&mut self, pod: &Pod) {
        let selected = affinity::selector(pod).map(|(key, _)| key.as_str());
        for key in terms::topology_keys(pod).chain(selected) {
            if !self.topologies.contains_key(key)
                && self.topologies.len() < limits::TOPOLOGIES_KEPT_MAX
            {
                self.topologies
                    .insert(key.to_owned(), self.compute_topology(key));
            }
        }
    }

    pub fn set_node(&mut self, node: Arc<Node>) {
        let id = self.id_of(node.name());
        let is_relabelled = self.nodes[id.0]
            .node
            .as_ref()
            .is_none_or(|old| old.metadata.labels != node.metadata.labels);
        if is_relabelled {
            self.topologies
                .iter_mut()
                .for_each(|(key, topology)| topology.set(id, node.label(key)));
        }

        if let Err(position) = self.position(node.name()) {
            self.existing.insert(position, id);
        }

        let view = &mut self.nodes[id.0];
        view.allocatable = resources::allocatable(&node);
        view.is_restricted = node.spec.as_ref().is_some_and(|spec| {
            spec.unschedulable == Some(true) || spec.taints.iter().flatten().next().is_some()
        });
        self.images.update(id, view.node.as_deref(), Some(&node));
        view.node = Some(node);
    }

    pub fn remove_node(&mut self, name: &str) {
        let Ok(position) = self.position(name) else {
            return;
        };
        let id = self.existing.remove(position);
        self.topologies
            .values_mut()
            .for_each(|topology| topology.set(id, None));
        self.images
            .update(id, self.nodes[id.0].node.take().as_deref(), None);
        self.forget_if_empty(id);
    }

    fn position(&self, name: &str) -> Result<usize, usize> {
        self.existing
            .binary_search_by(|id| self.nodes[id.0].name.as_str().cmp(name))
    }

    /// The node's id, which is new for a new name.
    fn id_of(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.ids.get(name) {
            return *id;
        }

        let id = self.vacant.pop().unwrap_or_else(|| {
            self.nodes.push(NodeView::default());
            NodeId(self.nodes.len() - 1)
        });
        name.clone_into(&mut self.nodes[id.0].name);
        self.ids.insert(name.to_owned(), id);
        id
    }

    fn forget_if_empty(&mut self, id: NodeId) {
        let view = &mut self.nodes[id.0];
        if view.node.is_none() && view.pod_count() == 0 {
            self.ids.remove(&view.name);
            *view = NodeView::default();
            self.vacant.push(id);
        }
    }

    /// Keeps room on the node for the pod.
    pub fn nominate(&mut self, pod: &Arc<Pod>, node: &str) {
        if self.nomination(&pod.key()) != Some(node) {
            self.forget_nomination(&pod.key());
            self.nominated
                .entry(node.to_owned())
                .or_default()
                .insert(pod.key(), PlacedPod::of(pod));
        }
    }

    /// Returns whether the pod had a nomination.
    pub fn forget_nomination(&mut self, key: &Key) -> bool {
        let Some(node) = self.nomination(key).map(str::to_owned) else {
            return false;
        };
        if let Some(pods) = self.nominated.get_mut(&node) {
            pods.remove(key);
            if pods.is_empty() {
                self.nominated.remove(&node);
            }
        }
        true
    }

    /// The node for which the pod is nominated.
    pub fn nomination(&self, key: &Key) -> Option<&str> {
        self.nominated
            .iter()
            .find(|(_, pods)| pods.contains_key(key))
            .map(|(node, _)| node.as_str())
    }

    pub fn nominated_for(&self, node: &str) -> impl Iterator<Item = &PlacedPod> {
        self.nominated
            .get(node)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    /// Assigns the pod to a node, replacing any previous assignment. Returns whether it needs less
    /// than before.
    pub fn place(&mut self, pod: &Arc<Pod>, node: &str) -> bool {
        let key = pod.key();
        let request = Request::of(pod);
        let mut frees = false;
        if let Some(view) = self.ids.get(node).map(|id| &mut self.nodes[id.0])
            && let Some(placed) = view
                .pod(&key)
                .filter(|placed| placed.pod.uid() == pod.uid())
        {
            // Most updates change only the status, and leave the counts as they are.
            if placed.request == request && has_same_labels(&placed.pod, pod) {
                view.renew(pod);
                return false;
            }
            frees = placed
                .request
                .amounts
                .iter()
                .any(|(name, amount)| request.amounts.get(name) < amount);
        }

        self.displace(&key);
        self.forget_nomination(&key);
        self.remember_topologies(pod);

        let id = self.id_of(node);
        let mut placed = PlacedPod::of(pod);
        placed.look = self.pod_labels.add(&placed.look, id);
        for rule in &mut placed.rules {
            *rule = self.rules.add(rule, id);
        }
        for claim in &placed.claims {
            *self.claims_in_use.entry(claim.clone()).or_insert(0) += 1;
        }
        *self.priorities.entry(priority(pod)).or_insert(0) += 1;

        self.nodes[id.0].add(Arc::new(placed));
        self.placed.insert(key, id);
        frees
    }

    /// Removes the pod from its node. Returns whether it had one.
    pub fn displace(&mut self, key: &Key) -> bool {
        let Some(id) = self.placed.remove(key) else {
            return false;
        };
        let placed = self.nodes[id.0]
            .remove(key)
            .expect("the node has the pods that are placed on it");

        if let Entry::Occupied(mut pods) = self.priorities.entry(priority(&placed.pod)) {
            *pods.get_mut() -= 1;
            if *pods.get() == 0 {
                pods.remove();
            }
        }

        self.pod_labels.remove(&placed.look, id);
        for rule in &placed.rules {
            self.rules.remove(rule, id);
        }
        for claim in &placed.claims {
            if let Some(users) = self.claims_in_use.get_mut(claim) {
                *users -= 1;
                if *users == 0 {
                    self.claims_in_use.remove(claim);
                }
            }
        }

        self.forget_if_empty(id);
        true
    }

    /// Applies a change of a pod. Returns whether resources were freed.
    pub fn update(&mut self, pod: &Arc<Pod>, is_deleted: bool) -> bool {
        match pods::node_name(pod) {
            // Finished pods use no resources.
            Some(_) if is_deleted || pods::is_finished(pod) => self.displace(&pod.key()),
            Some(node) => self.place(pod, node),
            // `|`, because both must run.
            None if is_deleted => self.forget_nomination(&pod.key()) | self.displace(&pod.key()),
            None => {
                self.remember_topologies(pod);
                let nominated = pod
                    .status
                    .as_ref()
                    .and_then(|status| status.nominated_node_name.as_deref());
                let is_waiting = pods::is_active(pod) && !self.placed.contains_key(&pod.key());
                if let Some(node) = nominated.filter(|node| !node.is_empty() && is_waiting) {
                    self.nominate(pod, node);
                }
                false
            }
        }
    }
}

/// Whether a new version of a pod makes no difference to the rules of others.
fn has_same_labels(old: &Pod, new: &Pod) -> bool {
    old.metadata.labels == new.metadata.labels && old.is_terminating() == new.is_terminating()
}

/// `spec.priority`, which admission sets.
pub(crate) fn priority(pod: &Pod) -> i32 {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.priority)
        .unwrap_or(0)
}
