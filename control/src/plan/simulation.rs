//! Runs the workload controllers and the scheduler on a [`Sandbox`], and notes what happens to
//! pods.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_controllers::cluster::Changed;
use kontiki_controllers::controller::Controller;
use kontiki_controllers::plan::Attempt;
use kontiki_controllers::{self, ControllersConfig};
use kontiki_informers::action::Action;
use kontiki_informers::cache::Change;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_informers::{object, pods};
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_scheduler::decide::{Decision, schedule};
use kontiki_scheduler::preempt::{Preemption, preempt};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde_json::{Value, json};

use super::copy::Scope;
use super::sandbox::Sandbox;
use super::{Placement, Plan, Workload, title};
use crate::limits;

/// The node of a new pod, for a user who may not read nodes. No real name has a space.
const UNKNOWN_NODE: &str = "some node";

/// One key for one controller to reconcile.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Work {
    /// An index into [`Simulation::controllers`].
    controller: usize,
    key: Key,
}

/// A controller cannot create an object.
#[derive(Debug, thiserror::Error)]
#[error("{owner}: a {kind} would be refused: {why}")]
struct RefusedCreation {
    /// The title of the workload that needs the object.
    owner: String,
    kind: String,
    why: Box<ApiError>,
}

pub(super) struct Simulation<'a> {
    sandbox: &'a mut Sandbox,
    controllers: Vec<Box<dyn Controller>>,
    queue: BTreeSet<Work>,
    /// Work whose last attempt was refused, with the problem.
    refused: BTreeMap<Work, RefusedCreation>,
    /// New pods that wait for the scheduler, and those for which it has found no node.
    pending: BTreeSet<Key>,
    unschedulable: BTreeMap<Key, String>,
    /// Whether a pod has gone since the last retry of what is stuck.
    has_room: bool,
    created: BTreeSet<Key>,
    workloads: BTreeMap<String, Workload>,
    steps: usize,
}

impl<'a> Simulation<'a> {
    pub(super) fn new(sandbox: &'a mut Sandbox) -> Self {
        let controllers = kontiki_controllers::of_workloads(&ControllersConfig::default());
        Self {
            sandbox,
            controllers,
            queue: BTreeSet::new(),
            refused: BTreeMap::new(),
            pending: BTreeSet::new(),
            unschedulable: BTreeMap::new(),
            has_room: false,
            created: BTreeSet::new(),
            workloads: BTreeMap::new(),
            steps: 0,
        }
    }

    /// Deletes a live object, and what it owns, as the garbage collector would.
    pub(super) fn delete(&mut self, resource: &Resource, live: &Value) {
        let metadata = typed::metadata(live);
        let cluster = &self.sandbox.cluster;
        let namespace = metadata.namespace();
        let uid = metadata.uid();

        let sets = cluster.replica_sets.in_namespace(namespace);
        let sets: Vec<_> = sets
            .filter(|set| set.controller().is_some_and(|owner| owner.uid == uid))
            .cloned()
            .collect();
        let is_doomed = |other: &str| other == uid || sets.iter().any(|set| set.uid() == other);
        let pods = cluster.pods.in_namespace(namespace).filter(|pod| {
            pod.uid() == uid || pod.controller().is_some_and(|owner| is_doomed(&owner.uid))
        });

        // A new workload of the same name and template would collide with these.
        let revisions = cluster.revisions.in_namespace(namespace);
        let revisions =
            revisions.filter(|one| one.controller().is_some_and(|owner| owner.uid == uid));
        let revisions: Vec<_> = revisions.cloned().collect();

        for pod in pods.cloned().collect::<Vec<_>>() {
            self.remove(&pod);
            self.workload(&pod).deleted.push(placement(&pod));
        }
        for revision in &revisions {
            let target = object::target(&Resource::CONTROLLER_REVISION, revision.as_ref());
            self.sandbox.remove(&target, revision.uid());
        }
        for set in &sets {
            let target = object::target(&Resource::REPLICA_SET, set.as_ref());
            self.sandbox.remove(&target, set.uid());
        }
        let target = Target::new(resource.clone(), namespace, metadata.name());
        self.sandbox.remove(&target, uid);
    }

    pub(super) fn run(mut self, plan: &mut Plan) {
        while self.step() {
            if self.steps > limits::PLAN_STEPS_MAX || self.created.len() > limits::PLAN_PODS_MAX {
                plan.notes.push(format!(
                    "the forecast ends after {} new pods; more would follow",
                    self.created.len()
                ));
                break;
            }
        }

        let mut unschedulable: BTreeMap<(String, String), usize> = BTreeMap::new();
        for key in std::mem::take(&mut self.created) {
            let Some(pod) = self.sandbox.cluster.pods.get(&key).cloned() else {
                continue;
            };
            match self.unschedulable.remove(&key) {
                Some(why) => *unschedulable.entry((self.owner(&pod), why)).or_default() += 1,
                None => self.workload(&pod).created.push(placement(&pod)),
            }
        }

        for ((owner, why), count) in unschedulable {
            let pods = if count == 1 { "pod" } else { "pods" };
            plan.problems
                .push(format!("{owner}: {count} {pods} would not fit: {why}"));
        }
        plan.problems
            .extend(self.refused.values().map(ToString::to_string));
        plan.workloads = self.workloads.into_values().collect();
    }

    /// Returns whether there was anything to do.
    fn step(&mut self) -> bool {
        self.notice_changes();
        if let Some(work) = self.queue.pop_first() {
            self.reconcile(work);
        } else if !self.pending.is_empty() {
            self.schedule_pending();
        } else if std::mem::take(&mut self.has_room) {
            self.queue.extend(self.refused.keys().cloned());
            self.pending
                .extend(std::mem::take(&mut self.unschedulable).into_keys());
        } else {
            return false;
        }
        true
    }

    fn notice_changes(&mut self) {
        for changed in std::mem::take(&mut self.sandbox.changes) {
            if let Changed::Pod(Change {
                old: None,
                new: Some(pod),
            }) = &changed
            {
                self.created.insert(pod.key());
                self.pending.insert(pod.key());
            }

            for (index, controller) in self.controllers.iter().enumerate() {
                let mut keys = Vec::new();
                controller.affected(&self.sandbox.cluster, &changed, &mut keys);
                self.queue.extend(keys.into_iter().map(|key| Work {
                    controller: index,
                    key,
                }));
            }
        }
    }

    fn reconcile(&mut self, work: Work) {
        self.steps += 1;
        let plan = self.controllers[work.controller].reconcile(
            &self.sandbox.cluster,
            &work.key,
            &Attempt::default(),
            self.sandbox.now,
        );

        self.refused.remove(&work);
        for action in plan.actions() {
            // After a refusal, the real controller writes only its status too.
            let is_status = matches!(
                action,
                Action::Patch {
                    subresource: Some("status"),
                    ..
                }
            );
            if (is_status || !self.refused.contains_key(&work))
                && let Err(problem) = self.apply(action)
            {
                self.refused.insert(work.clone(), problem);
            }
        }
    }

    fn apply(&mut self, action: &Action) -> Result<(), RefusedCreation> {
        match action {
            Action::Create {
                resource,
                namespace,
                object,
            } => self.create(resource, namespace, object)?,
            Action::Patch { target, patch, .. } => self.sandbox.patch(target, patch),
            Action::Delete { target, .. } if target.resource == Resource::POD => {
                if let Some(pod) = self.sandbox.cluster.pods.get(&target.key).cloned()
                    && self.remove(&pod)
                {
                    self.workload(&pod).deleted.push(placement(&pod));
                }
            }
            Action::Delete { target, uid, .. } => self.sandbox.remove(target, uid),
            // Events, and questions to the real world.
            _ => {}
        }
        Ok(())
    }

    fn create(
        &mut self,
        resource: &Resource,
        namespace: &str,
        new: &Value,
    ) -> Result<(), RefusedCreation> {
        let metadata = typed::metadata(new);
        let target = Target::new(resource.clone(), namespace, metadata.name());
        if self.sandbox.get(&target).is_some() {
            return Ok(());
        }
        let Err(why) = self.sandbox.create(resource, namespace, new.clone()) else {
            return Ok(());
        };

        let owner = match metadata.owner_references().iter().next() {
            Some(owner) => self.top_owner(owner.kind(), namespace, owner.name()),
            None => namespace.to_owned(),
        };
        Err(RefusedCreation {
            owner,
            kind: resource.kind.to_string(),
            why: Box::new(why),
        })
    }

    /// Returns whether the pod exists in the real cluster.
    fn remove(&mut self, pod: &Pod) -> bool {
        self.sandbox
            .remove(&object::target(&Resource::POD, pod), pod.uid());
        self.unschedulable.remove(&pod.key());
        self.has_room = true;
        !self.created.remove(&pod.key())
    }

    fn schedule_pending(&mut self) {
        let keys = std::mem::take(&mut self.pending);
        let mut waiting: Vec<_> = keys
            .iter()
            .filter_map(|key| self.sandbox.cluster.pods.get(key).cloned())
            .collect();
        waiting.sort_by_key(|pod| Reverse(pod.spec.as_ref().and_then(|spec| spec.priority)));

        for pod in waiting {
            self.steps += 1;
            let is_gated = pod
                .spec
                .iter()
                .flat_map(|spec| spec.scheduling_gates.iter().flatten())
                .next()
                .is_some();
            let decision = match pods::node_name(&pod) {
                Some(node) => Decision::Bind {
                    node: node.to_owned(),
                },
                None if is_gated || !self.sandbox.view.profiles.serves(&pod) => continue,
                None if self.sandbox.scope == Scope::Namespaces => Decision::Bind {
                    node: UNKNOWN_NODE.to_owned(),
                },
                None => self.find_node(&pod),
            };
            match decision {
                Decision::Bind { node } => self.start(&pod, &node),
                Decision::Unschedulable { message } => {
                    drop(self.unschedulable.insert(pod.key(), message))
                }
            }
        }
    }

    fn find_node(&mut self, pod: &Pod) -> Decision {
        // No randomness, so that a plan is repeatable.
        let decision = schedule(&self.sandbox.view, pod, &mut |_| 0);
        if let Decision::Bind { .. } = decision {
            return decision;
        }

        let Preemption::Victims { node, victims } = preempt(&self.sandbox.view, pod, &mut |_| 0)
        else {
            return decision;
        };

        let preemptor = self.owner(pod);
        for victim in victims {
            if self.remove(&victim) {
                self.workload(&victim)
                    .preempted
                    .push((placement(&victim), preemptor.clone()));
            }
        }
        Decision::Bind { node }
    }

    fn start(&mut self, pod: &Arc<Pod>, node: &str) {
        let view = &self.sandbox.view;
        for action in view
            .node(node)
            .map(|found| view.storage.binding(pod, found))
            .unwrap_or_default()
        {
            if let Action::Patch { target, patch, .. } = action {
                self.sandbox.patch(&target, &patch);
            }
        }

        // Ready for so long that `minReadySeconds` has passed.
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": "1900-01-01T00:00:00Z"});
        let patch = json!({"spec": {"nodeName": node}, "status": {"phase": "Running", "conditions": [ready]}});
        self.sandbox
            .patch(&object::target(&Resource::POD, pod.as_ref()), &patch);
    }

    fn workload(&mut self, pod: &Pod) -> &mut Workload {
        let title = self.owner(pod);
        self.workloads
            .entry(title.clone())
            .or_insert_with(|| Workload {
                title,
                ..Workload::default()
            })
    }

    fn owner(&self, pod: &Pod) -> String {
        let (kind, name) = pod
            .controller()
            .map_or(("Pod", pod.name()), |owner| (&owner.kind, &owner.name));
        self.top_owner(kind, pod.namespace(), name)
    }

    /// The title of an owner, or of its Deployment.
    fn top_owner(&self, kind: &str, namespace: &str, name: &str) -> String {
        let sets = &self.sandbox.cluster.replica_sets;
        let set = sets.get(&Key::new(namespace, name));
        match set.and_then(|set| set.controller()) {
            Some(owner) if KindName::ReplicaSet.is(kind) => {
                title(&owner.kind, namespace, &owner.name)
            }
            _ => title(kind, namespace, name),
        }
    }
}

fn placement(pod: &Pod) -> Placement {
    Placement {
        pod: pod.name().to_owned(),
        node: pods::node_name(pod).map(str::to_owned),
    }
}
