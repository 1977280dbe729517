//! Moves replicas off a failed node at once, if another node can take them.
//!
//! The scheduler's own decision says whether one can. It is simulated on a copy of its view, for
//! all failed nodes under one key, so that no room is promised twice. Preemption is left out: no
//! other pod is destroyed on a suspicion. The chosen pods are only marked here. [`super::eviction`]
//! deletes each by itself, so that one refusal holds up no other.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{Pod, PodSpec, ReplicationController, Taint};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use kontiki_rules::taints::tolerates;
use kontiki_scheduler::decide::{Decision, schedule};
use kontiki_scheduler::profile::Profiles;
use kontiki_scheduler::view::ClusterView;

use super::eviction::{has_default_toleration, is_marked, mark};
use super::single_writer::may_run_twice;
use super::{COMPONENT, failed_at};
use crate::cluster::nodes::{is_failure, ready_status, taints_of};
use crate::cluster::{Changed, Cluster};
use crate::controller::Controller;
use crate::plan::{Attempt, Plan};
use crate::replication::Owner;
use crate::{ControllersConfig, limits, pods};

#[derive(Debug)]
pub(crate) struct StrandedReplicas {
    profiles: Profiles,
}

/// An interchangeable pod on a failed node.
struct Replica<'a> {
    pod: &'a Arc<Pod>,
    owner_uid: &'a str,
    template: &'a PodSpec,
    /// How many pods its owner wants.
    wanted: i64,
}

impl StrandedReplicas {
    pub(crate) fn new(config: &ControllersConfig) -> Self {
        Self {
            profiles: config.scheduler_profiles.clone(),
        }
    }

    /// The scheduler's view once it has placed the pods that wait for a node.
    fn view(&self, cluster: &Cluster) -> ClusterView {
        let mut view = ClusterView::default();
        view.profiles = self.profiles.clone();
        view.namespaces = cluster.namespaces.clone();
        view.owners.services = cluster.services.clone();
        view.owners.replication_controllers = cluster.replication_controllers.clone();
        view.owners.replica_sets = cluster.replica_sets.clone();
        view.owners.stateful_sets = cluster.stateful_sets.clone();
        view.storage.claims = cluster.claims.clone();
        view.storage.volumes = cluster.volumes.clone();
        view.storage.classes = cluster.storage_classes.clone();
        view.storage.csi_nodes = cluster.csi_nodes.clone();
        view.storage.csi_drivers = cluster.csi_drivers.clone();
        view.storage.capacities = cluster.capacities.clone();

        for node in cluster.nodes.iter() {
            view.set_node(Arc::clone(node));
        }
        for pod in cluster.pods.iter() {
            view.update(pod, false);
        }

        let is_gated = |pod: &Pod| {
            pod.spec
                .iter()
                .any(|spec| spec.scheduling_gates.iter().flatten().next().is_some())
        };
        let waiting = cluster
            .pods
            .iter()
            .filter(|p| pods::node_name(p).is_none() && pods::is_active(p) && !is_gated(p));
        for pod in waiting.take(limits::PODS_PER_SYNC_MAX) {
            if let Decision::Bind { node } = schedule(&view, pod, &mut |_| 0) {
                view.place(pod, &node);
            }
        }
        view
    }
}

impl Controller for StrandedReplicas {
    fn name(&self) -> &'static str {
        COMPONENT
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let is_affected = match changed {
            Changed::Node(change) => change.alters(|node| (ready_status(node), taints_of(node))),
            Changed::Pod(change) => {
                let node = pods::node_name(change.object())
                    .and_then(|name| cluster.nodes.get(&Key::cluster(name)));
                node.is_some_and(|node| taints_of(node).iter().any(is_failure))
            }
            _ => false,
        };

        // With a toleration for the whole cluster, replicas are pods like all others.
        if is_affected && cluster.unreachable_toleration_s.is_none() {
            keys.push(Key::cluster("replicas"));
        }
    }

    fn reconcile(&self, cluster: &Cluster, _key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        let mut replicas = Vec::new();
        for node in cluster.nodes.by(&Index::Failed) {
            let Some(taint) = taints_of(node).iter().find(|taint| is_failure(taint)) else {
                continue;
            };
            match failed_at(cluster, node, now) {
                Some(at) if at > now => plan.wake(at),
                Some(_) => {
                    let here = cluster.pods.by(&Index::Node(node.name().to_owned()));
                    replicas.extend(here.filter_map(|pod| Replica::of(cluster, pod, taint)));
                }
                None => {}
            }
        }

        let (leaving, mut stranded): (Vec<_>, Vec<_>) = replicas
            .into_iter()
            .partition(|replica| replica.pod.is_terminating() || is_marked(replica.pod));
        // The others are about to be marked as not ready, which would conflict.
        stranded.retain(|replica| !pods::is_ready(replica.pod));
        if stranded.is_empty() {
            return plan;
        }

        let mut view = self.view(cluster);
        for replica in unreplaced(cluster, leaving) {
            replica.simulate(&mut view);
        }

        stranded.sort_by_key(|replica| {
            std::cmp::Reverse(replica.pod.spec.as_ref().and_then(|spec| spec.priority))
        });
        plan.then(
            stranded
                .iter()
                .filter(|replica| replica.simulate(&mut view))
                .map(|replica| mark(replica.pod, now)),
        );
        // Almost any change may make room.
        plan.wake(now + limits::STRANDED_REPLICA_RETRY);
        plan
    }
}

/// Of the replicas that are leaving, those whose replacement has yet to be created.
fn unreplaced<'a>(cluster: &Cluster, mut leaving: Vec<Replica<'a>>) -> Vec<Replica<'a>> {
    let mut missing: HashMap<&str, i64> = HashMap::new();
    leaving.retain(|replica| {
        let missing = missing.entry(replica.owner_uid).or_insert_with(|| {
            let siblings = cluster
                .pods
                .by(&Index::Controller(replica.owner_uid.to_owned()));
            let staying = siblings
                .filter(|pod| pods::is_active(pod) && !is_marked(pod))
                .count();
            replica.wanted - i64::try_from(staying).unwrap_or(i64::MAX)
        });
        *missing -= 1;
        *missing >= 0
    });
    leaving
}

impl<'a> Replica<'a> {
    /// `None` if the pod must not run twice, has an owner that would not replace it, or has a
    /// toleration of its own.
    fn of(cluster: &'a Cluster, pod: &'a Arc<Pod>, taint: &Taint) -> Option<Self> {
        let replica = Self::owned_by::<ReplicaSet>(cluster, pod);
        let replica = replica.or_else(|| Self::owned_by::<ReplicationController>(cluster, pod))?;

        // Only the template shows whether 300 s are the default or a choice.
        let has_chosen = replica
            .template
            .tolerations
            .iter()
            .flatten()
            .any(|toleration| tolerates(toleration, taint));
        let is_plain =
            has_default_toleration(pod, taint) && !has_chosen && may_run_twice(cluster, pod);
        (is_plain && !pods::is_finished(pod)).then_some(replica)
    }

    fn owned_by<O: Owner>(cluster: &'a Cluster, pod: &'a Arc<Pod>) -> Option<Self> {
        let owner = O::all(cluster).get(&pod.controlled_by(&O::KIND)?)?;
        let template = owner.template()?.spec.as_ref()?;
        let is_replacing = pod.controller()?.uid == owner.uid() && !owner.is_terminating();
        is_replacing.then(|| Self {
            pod,
            owner_uid: owner.uid(),
            template,
            wanted: owner.replicas(),
        })
    }

    /// Moves the pod in the view to where its replacement would go. Returns whether there is such a
    /// node.
    fn simulate(&self, view: &mut ClusterView) -> bool {
        let mut replacement = Pod::clone(self.pod);
        replacement.status = None;
        replacement.metadata.deletion_timestamp = None;
        replacement
            .spec
            .get_or_insert_default()
            .node_name
            .clone_from(&self.template.node_name);

        // The pod must not count against its own replacement, as it would with anti-affinity.
        view.displace(&self.pod.key());
        match schedule(view, &replacement, &mut |_| 0) {
            Decision::Bind { node } if pods::node_name(self.pod) != Some(node.as_str()) => {
                view.place(&Arc::new(replacement), &node);
                true
            }
            Decision::Bind { .. } | Decision::Unschedulable { .. } => {
                view.update(self.pod, false);
                false
            }
        }
    }
}
