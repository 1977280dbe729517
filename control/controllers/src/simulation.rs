//! Runs a controller against a simulated API until it has nothing left to do.
//!
//! Each run is repeated twice: with a crash after every write, and with an old leader that repeats
//! every plan from a stale cache. All three must end with the same number of objects.

mod tests;

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_informers::with_kinds;
use kontiki_schema::typed::metadata;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::cluster::fixture::{edit_metadata, now};
use super::controller::Controller;
use super::plan::{Attempt, Plan};

/// A cluster whose pods behave as told.
#[derive(Clone)]
pub(crate) struct Simulation {
    pub cluster: Cluster,
    /// Sets the status of a new pod.
    pub start: fn(&mut Value),
    pub now: Timestamp,
    version: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// Only the first write of each plan happens.
    Crash,
    /// Each plan runs again after the next one.
    StaleLeader,
}

/// Starts the pod at once.
pub(crate) fn ready(pod: &mut Value) {
    let condition =
        json!({"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    pod["status"] = json!({"phase": "Running", "podIP": "10.0.0.1", "conditions": [condition]});
}

impl Simulation {
    pub(crate) fn new(objects: impl IntoIterator<Item = Value>) -> Self {
        Self {
            cluster: Cluster::default().with(objects),
            start: ready,
            now: now(),
            version: 10,
        }
    }

    /// Changes a stored object.
    pub(crate) fn edit(&mut self, resource: &Resource, key: &Key, patch: &Value) {
        let mut object = self.get(resource, key).expect("the object exists");
        json_patch::merge(&mut object, patch);
        self.put(resource, object);
    }

    pub(crate) fn get(&self, resource: &Resource, key: &Key) -> Option<Value> {
        macro_rules! find {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(if *resource == $resource { self.cluster.$field.get(key).map(|o| json!(o.as_ref())) } else)* {
                    assert_eq!(*resource, Resource::SECRET, "the kind is not cached");
                    self.cluster.token_secrets.get(key).map(|o| json!(o.as_ref()))
                }
            };
        }
        with_kinds!(find)
    }

    fn put(&mut self, resource: &Resource, mut object: Value) {
        self.version += 1;
        object["kind"] = resource.kind.as_ref().into();
        edit_metadata(&mut object)
            .resource_version()
            .set(self.version.to_string());
        self.cluster.put(object, self.now);
    }

    /// One line for each write, except for those of the status. Deleted pods vanish at once.
    pub(crate) fn settle(&mut self, controller: &dyn Controller, key: &Key) -> Vec<String> {
        let start = self.clone();
        let lines = self.run(controller, key, Fault::None);
        for fault in [Fault::Crash, Fault::StaleLeader] {
            let mut faulty = start.clone();
            let writes = faulty.run(controller, key, fault);
            assert_eq!(
                faulty.census(),
                self.census(),
                "with {fault:?}: {writes:#?}"
            );
        }
        lines
    }

    /// How many objects exist of the kinds that controllers create.
    fn census(&self) -> [usize; 7] {
        let Cluster {
            pods,
            replica_sets,
            revisions,
            jobs,
            claims,
            volumes,
            endpoint_slices,
            ..
        } = &self.cluster;
        [
            pods.len(),
            replica_sets.len(),
            revisions.len(),
            jobs.len(),
            claims.len(),
            volumes.len(),
            endpoint_slices.len(),
        ]
    }

    /// Whether the conditions of a write hold.
    fn accepts(&self, action: &Action) -> bool {
        // An empty uid or resourceVersion sets no condition.
        let has_uid = |target: &Target, uid: &str| {
            let stored = self.get(&target.resource, &target.key);
            stored.is_some_and(|stored| uid.is_empty() || metadata(&stored).uid() == uid)
        };
        let has_version = |target: &Target, version: &str| {
            let stored = self.get(&target.resource, &target.key);
            stored.is_some_and(|stored| {
                version.is_empty() || metadata(&stored).resource_version() == version
            })
        };

        match action {
            Action::Create {
                resource,
                namespace,
                object,
            } => {
                let key = Key::new(namespace, metadata(object).name());
                self.get(resource, &key).is_none()
            }
            Action::RequireAbsent { target, uid } => !has_uid(target, uid),
            Action::Patch { target, patch, .. }
            | Action::Certify { target, patch, .. }
            | Action::AddToken { target, patch, .. } => {
                has_version(target, metadata(patch).resource_version())
            }
            Action::Delete { target, uid, .. } | Action::RequireLive { target, uid } => {
                !uid.is_empty() && has_uid(target, uid)
            }
            _ => true,
        }
    }

    fn run(&mut self, controller: &dyn Controller, key: &Key, fault: Fault) -> Vec<String> {
        let mut lines = Vec::new();
        let mut stale = Plan::nothing();
        let mut last_status = None;
        for _ in 0..300 {
            let plan = controller.reconcile(&self.cluster, key, &Attempt::default(), self.now);
            if !plan.actions().any(is_write) {
                return lines;
            }

            // A status that is written again is only a precondition, so the crash comes later.
            let status = match plan.actions().next() {
                Some(Action::Patch { patch, .. }) => patch.get("status").cloned(),
                _ => None,
            };
            let before_crash = 1 + usize::from(status.is_some() && status == last_status);
            last_status = status;

            let writes = plan.actions().filter(|action| is_write(action));
            for action in writes.take(if fault == Fault::Crash {
                before_crash
            } else {
                usize::MAX
            }) {
                lines.extend(self.apply(action));
            }

            if fault == Fault::StaleLeader {
                for action in std::mem::replace(&mut stale, plan).actions() {
                    // As in the executor, a refused write ends the plan.
                    if !self.accepts(action) {
                        break;
                    }
                    lines.extend(self.apply(action));
                }
            }
        }
        panic!("does not settle: {lines:#?}");
    }

    pub(crate) fn apply(&mut self, action: &Action) -> Option<String> {
        match action {
            Action::Create {
                resource, object, ..
            } => {
                let mut object = object.clone();
                if *resource == Resource::POD {
                    (self.start)(&mut object);
                }
                let line = format!("create {} {}", resource.kind, metadata(&object).name());
                self.version += 1;
                let mut edited = edit_metadata(&mut object);
                edited.uid().set(format!("uid-{}", self.version));
                edited.creation_timestamp().set(self.now.to_string());
                self.put(resource, object);
                Some(line)
            }
            Action::Patch {
                target,
                subresource,
                patch,
            } => {
                self.edit(&target.resource, &target.key, patch);
                subresource
                    .is_none()
                    .then(|| format!("patch {}", name(target)))
            }
            Action::Delete { target, uid, .. } => {
                if target.resource == Resource::SECRET {
                    self.cluster.token_secrets.record_removal(&target.key, uid);
                }
                self.cluster
                    .record_removal(&target.resource, &target.key, uid, self.now);
                Some(format!("delete {}", name(target)))
            }
            Action::Finalize { name, object } => {
                self.edit(
                    &Resource::NAMESPACE,
                    &Key::cluster(name),
                    &json!({"spec": object["spec"]}),
                );
                Some(format!("finalize {name}"))
            }
            Action::Certify { target, .. } => {
                self.edit(
                    &target.resource,
                    &target.key,
                    &json!({"status": {"certificate": "eA=="}}),
                );
                Some(format!("certify {}", name(target)))
            }
            Action::AddToken { target, patch, .. } => {
                self.edit(&target.resource, &target.key, patch);
                self.edit(
                    &target.resource,
                    &target.key,
                    &json!({"data": {"token": "eA=="}}),
                );
                Some(format!("add a token to {}", name(target)))
            }
            other if !is_write(other) => None,
            other => panic!("unexpected {other:?}"),
        }
    }
}

fn is_write(action: &Action) -> bool {
    use Action::{
        Event, RequireAbsent, RequireAllowed, RequireEmpty, RequireFinalizer, RequireLive,
        RequireUnused,
    };
    !matches!(
        action,
        Event(_)
            | RequireAbsent { .. }
            | RequireAllowed { .. }
            | RequireEmpty { .. }
            | RequireFinalizer { .. }
            | RequireLive { .. }
            | RequireUnused { .. }
    )
}

fn name(target: &Target) -> String {
    format!("{} {}", target.resource.kind, target.key.name)
}
