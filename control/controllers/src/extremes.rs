//! Passes extreme objects through admission, every controller and the scheduler; see
//! [`kontiki_extremes`].
//!
//! Each object replaces its namesake in a cluster with an ordinary object of every kind. The first
//! writes of each plan are carried out, so that a Deployment's template also reaches its
//! ReplicaSet, its pods and the scheduler.
//!
//! xtask: slow

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kontiki_auth::admission::PLUGINS;
use kontiki_extremes::NOW;
use kontiki_informers::action::Action;
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_informers::watched::Watched;
use kontiki_informers::with_kinds;
use kontiki_kinds::catalog::json_fields::meta;
use kontiki_kinds::catalog::{self, Kind};
use kontiki_scheduler::decide::{Decision, schedule};
use kontiki_scheduler::preempt::preempt;
use kontiki_scheduler::view::ClusterView;
use kontiki_schema::typed::metadata;
use serde_json::{Value, json};

use super::autoscaler::tests::{answer, measured};
use super::cluster::fixture::edit_metadata;
use super::cluster::{Changed, Cluster};
use super::plan::Attempt;
use super::{ControllersConfig, certificate_request, controllers, limits, pods};

mod growth;

/// How often the controllers react to each other's writes, an hour apart.
const ROUNDS: u32 = 3;
/// Writes of a plan that are carried out.
const WRITES_PER_PLAN: usize = 3;

#[test]
fn no_valid_object_overwhelms_admission_a_controller_or_the_scheduler() {
    let test = "extremes::no_valid_object_overwhelms_admission_a_controller_or_the_scheduler";
    let mut ordinary = None;
    let read = |kind: &Kind, object: &Value| {
        let mut world = ordinary.get_or_insert_with(World::ordinary).clone();
        let changed = world.put(&resource(kind), object.clone());
        world.reconcile(changed);
        world.schedule();
    };
    kontiki_extremes::check(test, PLUGINS, |_| true, read);
}

#[test]
fn a_large_template_is_not_copied_for_all_replicas_at_once() {
    let ordinary = World::ordinary();
    for (kind, mut object) in kontiki_extremes::examples() {
        let many = match kind.kind.as_str() {
            "ReplicaSet" | "StatefulSet" => json!({"spec": {"replicas": 500}}),
            "Job" => json!({"spec": {"completions": 500, "parallelism": 500}}),
            _ => continue,
        };
        json_patch::merge(&mut object, &many);
        object["spec"]["template"]["spec"]["containers"][0]["args"][0] = "a".repeat(100_000).into();
        let mut world = ordinary.clone();
        let changed = world.put(
            &resource(kind),
            kontiki_extremes::create(kind, &object, PLUGINS).unwrap(),
        );
        let pods = world.cluster.pods.len();
        world.reconcile(changed);
        assert!(world.cluster.pods.len() > pods, "{}", kind.kind);
    }
}

#[derive(Clone)]
struct World {
    cluster: Cluster,
    stored: BTreeMap<Target, std::sync::Arc<Value>>,
    revision: u64,
    now: Timestamp,
}

fn resource(kind: &Kind) -> Resource {
    let [group, version, name, plural] =
        [&kind.group, &kind.version, &kind.kind, &kind.resource].map(|text| text.clone().into());
    Resource {
        group,
        version,
        kind: name,
        plural,
        namespaced: kind.namespaced,
    }
}

impl World {
    fn ordinary() -> Self {
        let mut world = Self {
            cluster: Cluster::default().with([]),
            stored: BTreeMap::new(),
            revision: 1,
            now: NOW.parse().unwrap(),
        };
        for (kind, example) in kontiki_extremes::examples() {
            let Ok(mut object) = kontiki_extremes::create(kind, &example, PLUGINS) else {
                continue;
            };
            world.put(&resource(kind), object.clone());
            if resource(kind) == Resource::POD {
                let patch = json!({"metadata": {"name": "bound", "uid": "bound"}, "spec": {"nodeName": "web"}});
                json_patch::merge(&mut object, &patch);
                world.put(&Resource::POD, object);
            }
        }
        world
    }

    /// Shows an object to the controllers, as their watches do.
    fn put(&mut self, resource: &Resource, mut object: Value) -> Vec<Changed> {
        self.revision += 1;
        edit_metadata(&mut object)
            .resource_version()
            .set(self.revision.to_string());
        let text = object.to_string();
        macro_rules! watched {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(if *resource == $resource {
                    Watched::$variant(WatchEvent::Apply(serde_json::from_str(&text).expect("clients can decode it")))
                } else)* {
                    self.cluster.graph.add_kind(resource);
                    let metadata = serde_json::from_value(metadata(&object).json().clone()).expect("clients can decode it");
                    Watched::Other(resource.clone(), WatchEvent::Apply(metadata))
                }
            };
        }

        let watched = with_kinds!(watched);
        let mut changed = self.cluster.feed(watched, self.now);
        let key = Key::new(meta(&object, "namespace"), meta(&object, "name"));
        if *resource == Resource::HORIZONTAL_POD_AUTOSCALER
            && let Some(autoscaler) = self.cluster.autoscalers.get(&key)
        {
            let scale =
                json!({"spec": {"replicas": 2}, "status": {"replicas": 2, "selector": "!absent"}});
            let mut answer = answer(&["900m"]);
            let names =
                json!({"metadata": {"name": "bound"}, "describedObject": {"name": "bound"}});
            json_patch::merge(&mut answer["items"][0], &names);
            changed.extend(
                self.cluster
                    .feed(measured(autoscaler, &scale, &[answer]), self.now),
            );
        }

        if *resource == Resource::SECRET {
            changed.extend(self.cluster.record_write(
                resource,
                serde_json::from_str(&text).unwrap(),
                self.now,
            ));
        }

        self.stored.insert(
            Target::new(
                resource.clone(),
                meta(&object, "namespace"),
                meta(&object, "name"),
            ),
            object.into(),
        );
        changed
    }

    fn reconcile(&mut self, mut changed: Vec<Changed>) {
        let mut all = controllers(&ControllersConfig::default());
        all.push(Box::new(certificate_request::CertificateRequests));
        for _ in 0..ROUNDS {
            let changes = std::mem::take(&mut changed);
            for controller in &all {
                let mut keys = Vec::new();
                changes
                    .iter()
                    .for_each(|change| controller.affected(&self.cluster, change, &mut keys));
                for key in BTreeSet::from_iter(keys) {
                    let plan =
                        controller.reconcile(&self.cluster, &key, &Attempt::default(), self.now);
                    let created = plan.actions().map(|action| match action {
                        Action::Create { object, .. } => object.to_string().len(),
                        _ => 0,
                    });
                    let size: usize = created.sum();
                    assert!(
                        size < 4 * limits::TEMPLATES_PER_SYNC_SIZE_MAX,
                        "{} creates {size} bytes",
                        controller.name()
                    );
                    changed.extend(
                        plan.actions()
                            .take(WRITES_PER_PLAN)
                            .flat_map(|action| self.write(action)),
                    );
                }
            }
            self.now += Duration::from_secs(3600);
        }
    }

    fn write(&mut self, action: &Action) -> Vec<Changed> {
        match action {
            Action::Create {
                resource, object, ..
            } => {
                let kind = catalog::kind(&resource.group, &resource.plural);
                let stored = kontiki_extremes::create(kind, object, PLUGINS);
                stored
                    .map(|stored| self.put(resource, stored))
                    .unwrap_or_default()
            }
            Action::Patch { target, patch, .. } => {
                let Some(mut object) = self.stored.get(target).map(|stored| Value::clone(stored))
                else {
                    return Vec::new();
                };
                json_patch::merge(&mut object, patch);
                // What the API would refuse does not reach the controllers.
                let gvk = catalog::kind(&target.resource.group, &target.resource.plural).gvk();
                let is_decoded = kontiki_schema::strict::prune(&gvk, &mut object).is_ok();
                if is_decoded {
                    self.put(&target.resource, object)
                } else {
                    Vec::new()
                }
            }
            Action::Delete { target, uid, .. } => {
                self.cluster
                    .record_removal(&target.resource, &target.key, uid, self.now)
            }
            _ => Vec::new(),
        }
    }

    fn schedule(self) {
        let cluster = self.cluster;
        let mut view = ClusterView::default();
        view.namespaces = cluster.namespaces;
        view.budgets = cluster.budgets;
        view.owners.services = cluster.services;
        view.owners.replica_sets = cluster.replica_sets;
        view.owners.stateful_sets = cluster.stateful_sets;
        view.owners.replication_controllers = cluster.replication_controllers;
        view.storage.claims = cluster.claims;
        view.storage.volumes = cluster.volumes;
        view.storage.classes = cluster.storage_classes;
        view.storage.csi_nodes = cluster.csi_nodes;
        view.storage.csi_drivers = cluster.csi_drivers;
        view.storage.capacities = cluster.capacities;

        cluster
            .nodes
            .iter()
            .for_each(|node| view.set_node(node.clone()));
        for pod in cluster.pods.iter() {
            view.update(pod, false);
        }

        for pod in cluster
            .pods
            .iter()
            .filter(|pod| pods::node_name(pod).is_none())
        {
            match schedule(&view, pod, &mut |_| 0) {
                Decision::Bind { node } => {
                    view.place(pod, &node);
                    drop(view.storage.binding(pod, view.node(&node).unwrap()));
                }
                Decision::Unschedulable { .. } => drop(preempt(&view, pod, &mut |_| 0)),
            }
        }
    }
}
