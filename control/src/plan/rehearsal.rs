//! Tries what a server would do to the objects of another cluster, before they are imported.
//!
//! The real controllers and the real scheduler run on a [`Sandbox`], at the present time. Deletions
//! are only noted, and no new pod starts. So a rollout shows its first step, which names its
//! workload.

mod read_back;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use kontiki_controllers::ControllersConfig;
use kontiki_controllers::controller::Controller;
use kontiki_controllers::plan::Attempt;
use kontiki_informers::action::Action;
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::object::Object as _;
use kontiki_informers::resource::{Key, Resource, Served, Target};
use kontiki_informers::watched::Watched;
use kontiki_informers::{pods, with_caches, with_kinds};
use kontiki_kinds::catalog;
use kontiki_kinds::catalog::custom::KnownDefinitions;
use kontiki_kinds::catalog::json_fields::text;
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_scheduler::decide::{Decision, schedule};
use kontiki_scheduler::preempt::{Preemption, preempt};
use kontiki_schema::typed;
use serde::Deserialize as _;
use serde_json::Value;

use self::read_back::{harm_to_custom, refusal_of_update};
use super::sandbox::{Sandbox, resource_of};

const GARBAGE_COLLECTOR: &str = "generic-garbage-collector";
/// A key is reconciled at most this often. A controller needs a few rounds to reach its deletions.
const ROUNDS_MAX: u8 = 20;

/// What would happen to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    Deleted,
    /// Pods would be replaced.
    Restarted,
    /// A volume would leave its node, or the node's list of volumes.
    Detached,
    /// Even a new label would be refused.
    Frozen,
    /// The API would serve it without some of its fields.
    Pruned,
}

/// The titles of the objects, by what would happen to them.
pub type Findings = BTreeMap<Harm, BTreeSet<String>>;

pub struct Rehearsal {
    sandbox: Sandbox,
    /// The objects that only the garbage collector reads.
    others: BTreeMap<Resource, Vec<ObjectMeta>>,
    definitions: KnownDefinitions,
    findings: Findings,
}

impl Default for Rehearsal {
    fn default() -> Self {
        let mut sandbox = Sandbox::new(kontiki_informers::clock::wall());
        macro_rules! list_nothing {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(sandbox.cluster.feed(Watched::$variant(WatchEvent::InitDone), sandbox.now);)*
            };
        }
        with_caches!(list_nothing);

        // An owner counts as gone only if its kind is served.
        let stored = catalog::kinds().iter().filter(|kind| kind.is_stored());
        let others = stored.map(|kind| (resource_of(kind), Vec::new()));
        Self {
            sandbox,
            others: others
                .filter(|(resource, _)| !is_cached(resource))
                .collect(),
            definitions: KnownDefinitions::default(),
            findings: Findings::new(),
        }
    }
}

impl Rehearsal {
    /// Takes in an object as a server stores it.
    pub fn add(&mut self, group: &str, plural: &str, object: &Value) {
        let mut kinds = catalog::kinds().iter();
        let built_in =
            kinds.find(|kind| kind.group == group && kind.resource == plural && kind.is_stored());
        let kind_name = built_in.and_then(|kind| KindName::parse(&kind.kind));
        let resource = match built_in {
            // Events expire within an hour, and are most of a store.
            _ if kind_name == Some(KindName::Event) => return,
            Some(kind) => resource_of(kind),
            None => custom_resource(group, plural, object),
        };

        if let Some(refusal) = built_in.and_then(|kind| refusal_of_update(kind, object)) {
            self.note(Harm::Frozen, refusal);
        }
        if kind_name == Some(KindName::CustomResourceDefinition) {
            let name = typed::metadata(object).name();
            self.definitions.insert(name, 1, &object.to_string().into());
        }

        if is_cached(&resource) {
            self.sandbox.put(&resource, object.clone());
        } else if let Ok(metadata) = ObjectMeta::deserialize(typed::metadata(object).json()) {
            let needed = ObjectMeta {
                annotations: None,
                managed_fields: None,
                ..metadata
            };
            self.others.entry(resource).or_default().push(needed);
        }
    }

    /// Reads a custom resource back. All definitions must have been [added](Self::add).
    pub fn read_back(&mut self, definition: &str, object: &Value) {
        if let Some((harm, title)) = harm_to_custom(&self.definitions, definition, object) {
            self.note(harm, title);
        }
    }

    pub fn run(mut self) -> Findings {
        self.list_others();
        self.reconcile_all(&kontiki_controllers::controllers(
            &ControllersConfig::default(),
        ));
        self.schedule_pending();
        self.findings
    }

    fn note(&mut self, harm: Harm, title: String) {
        self.findings.entry(harm).or_default().insert(title);
    }

    fn list_others(&mut self) {
        let served = self.others.keys().map(|resource| Served {
            resource: resource.clone(),
            watchable: true,
            deletable: true,
        });
        let kinds = Watched::Kinds(served.collect());
        self.feed(kinds);

        for (resource, objects) in std::mem::take(&mut self.others) {
            let events = objects.into_iter().map(Arc::new).map(WatchEvent::InitApply);
            for event in events.chain([WatchEvent::InitDone]) {
                self.feed(Watched::Other(resource.clone(), event));
            }
        }
    }

    fn feed(&mut self, watched: Watched) {
        let changes = self.sandbox.cluster.feed(watched, self.sandbox.now);
        self.sandbox.changes.extend(changes);
    }

    fn reconcile_all(&mut self, controllers: &[Box<dyn Controller>]) {
        // Work is the index of a controller, and a key of it.
        let mut queue: BTreeSet<(usize, Key)> = BTreeSet::new();
        let mut rounds: BTreeMap<(usize, Key), u8> = BTreeMap::new();

        loop {
            for changed in std::mem::take(&mut self.sandbox.changes) {
                for (index, controller) in controllers.iter().enumerate() {
                    let mut keys = Vec::new();
                    controller.affected(&self.sandbox.cluster, &changed, &mut keys);
                    queue.extend(keys.into_iter().map(|key| (index, key)));
                }
            }

            let Some((index, key)) = queue.pop_first() else {
                return;
            };
            let round = rounds.entry((index, key.clone())).or_default();
            if *round < ROUNDS_MAX {
                *round += 1;
                self.reconcile(controllers[index].as_ref(), &key, self.sandbox.now);
            }
        }
    }

    fn reconcile(&mut self, controller: &dyn Controller, key: &Key, now: Timestamp) {
        let plan = controller.reconcile(&self.sandbox.cluster, key, &Attempt::default(), now);

        for action in plan.actions() {
            match action {
                Action::RequireAbsent { uid, .. }
                    if self.sandbox.cluster.graph.get(uid).is_some() =>
                {
                    return;
                }
                Action::Create {
                    resource,
                    namespace,
                    object,
                } => self.create(resource, namespace, object),
                Action::Patch { target, patch, .. } => self.patch(target, patch),
                Action::Delete { target, uid, .. } => self.delete(controller, target, uid),
                // Events, and questions to the real world.
                _ => {}
            }
        }
    }

    /// Only revisions are created, because they decide which pods are replaced.
    fn create(&mut self, resource: &Resource, namespace: &str, object: &Value) {
        if *resource == Resource::CONTROLLER_REVISION {
            // A refused revision replaces no pod.
            let _ = self.sandbox.create(resource, namespace, object.clone());
        }

        // A Deployment stops its old pods only when new ones are ready.
        if *resource == Resource::REPLICA_SET
            && let Some(owner) = typed::metadata(object).owner_references().first()
            && self
                .sandbox
                .cluster
                .graph
                .dependents(owner.uid())
                .next()
                .is_some()
        {
            let key = Key::new(namespace, owner.name());
            self.note(Harm::Restarted, title(owner.kind(), &key));
        }
    }

    fn patch(&mut self, target: &Target, patch: &Value) {
        let kept = typed::core_v1::Node::of(patch).status().volumes_attached();
        if kept.json().is_array()
            && let Some(node) = self.sandbox.cluster.nodes.get(&target.key).cloned()
        {
            let attached = node
                .status
                .iter()
                .flat_map(|it| it.volumes_attached.iter().flatten());
            for volume in attached.filter(|volume| kept.iter().all(|it| it.name() != volume.name)) {
                self.note(
                    Harm::Detached,
                    format!("{} on {}", volume.name, node.name()),
                );
            }
        }

        self.sandbox.patch(target, patch);
    }

    fn delete(&mut self, controller: &dyn Controller, target: &Target, uid: &str) {
        let Target { resource, key } = target;
        let cluster = &self.sandbox.cluster;
        let is_terminating = |uid: &str| cluster.graph.get(uid).is_some_and(|it| it.terminating);
        let owners = cluster.graph.get(uid).into_iter().flat_map(|it| &it.owners);
        if is_terminating(uid) || owners.into_iter().any(|owner| is_terminating(&owner.uid)) {
            return;
        }

        let pod = cluster.pods.get(key).filter(|_| *resource == Resource::POD);
        let holds_data = [
            Resource::PERSISTENT_VOLUME,
            Resource::PERSISTENT_VOLUME_CLAIM,
        ]
        .contains(resource);
        let harm = match pod {
            Some(pod) if pods::is_finished(pod) => return,
            _ if controller.name() == GARBAGE_COLLECTOR || holds_data => Harm::Deleted,
            Some(pod) if pod.controller().is_some() => Harm::Restarted,
            Some(_) => Harm::Deleted,
            None if *resource == Resource::VOLUME_ATTACHMENT => Harm::Detached,
            // Every cluster prunes its old revisions, finished Jobs, endpoints and requests.
            None => return,
        };
        self.note(harm, title(&resource.kind, key));
    }

    fn schedule_pending(&mut self) {
        let view = &self.sandbox.view;
        let is_gated = |spec: &k8s_openapi::api::core::v1::PodSpec| {
            spec.scheduling_gates.iter().flatten().next().is_some()
        };
        let pending = self.sandbox.cluster.pods.iter().filter(|pod| {
            pods::is_active(pod)
                && pods::node_name(pod).is_none()
                && view.profiles.serves(pod)
                && !pod.spec.iter().any(is_gated)
        });

        let mut preempted = Vec::new();
        for pod in pending {
            if let Decision::Unschedulable { .. } = schedule(view, pod, &mut |_| 0)
                && let Preemption::Victims { victims, .. } = preempt(view, pod, &mut |_| 0)
            {
                preempted.extend(victims.iter().map(|victim| title("Pod", &victim.key())));
            }
        }
        for title in preempted {
            self.note(Harm::Deleted, title);
        }
    }
}

fn is_cached(resource: &Resource) -> bool {
    macro_rules! is_any {
        ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => { $(*resource == $resource)||* };
    }
    with_kinds!(is_any)
}

fn custom_resource(group: &str, plural: &str, object: &Value) -> Resource {
    Resource {
        group: group.to_owned().into(),
        // The objects of one resource may be stored in several versions, and none is asked for.
        version: "v1".into(),
        kind: text(object, "/kind").to_owned().into(),
        plural: plural.to_owned().into(),
        namespaced: !typed::metadata(object).namespace().is_empty(),
    }
}

fn title(kind: &str, key: &Key) -> String {
    match key.namespace.as_str() {
        "" => format!("{kind} {}", key.name),
        namespace => format!("{kind} {namespace}/{}", key.name),
    }
}
