//! A copy of the cluster that takes writes as the API server does: with defaults, built-in
//! admission and quotas.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::jiff::Timestamp;
use kontiki_auth::admission::PLUGINS;
use kontiki_auth::authentication::user::MASTERS;
use kontiki_controllers::cluster::{Changed, Cluster};
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::codec::Codec;
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_informers::untyped::Untyped;
use kontiki_informers::watched::Watched;
use kontiki_informers::with_kinds;
use kontiki_kinds::admission::resource_quota::{self, Ledger, Usage};
use kontiki_kinds::admission::{Attributes, AuditAnnotations, Operation, View, Warnings};
use kontiki_kinds::catalog::json_fields::{meta, set_meta};
use kontiki_kinds::catalog::{self, Kind, User};
use kontiki_kinds::verbs;
use kontiki_scheduler::view::ClusterView;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde_json::{Value, json};

use super::copy::Scope;
use crate::clock;
use crate::object::{AnyObject, edit_metadata};

/// Kinds whose changes can create or delete pods.
pub(super) const WORKLOADS: [Resource; 8] = [
    Resource::NODE,
    Resource::POD,
    Resource::REPLICATION_CONTROLLER,
    Resource::REPLICA_SET,
    Resource::DEPLOYMENT,
    Resource::STATEFUL_SET,
    Resource::DAEMON_SET,
    Resource::JOB,
];
/// What else their controllers and the scheduler read.
pub(super) const SURROUNDINGS: [Resource; 6] = [
    Resource::CONTROLLER_REVISION,
    Resource::SERVICE,
    Resource::POD_DISRUPTION_BUDGET,
    Resource::PERSISTENT_VOLUME_CLAIM,
    Resource::PERSISTENT_VOLUME,
    Resource::CSI_NODE,
];
/// What the admission of pods and claims looks up, besides quotas.
const CONSULTED: [(&str, &str); 6] = [
    ("", "namespaces"),
    ("", "limitranges"),
    ("", "serviceaccounts"),
    ("scheduling.k8s.io", "priorityclasses"),
    ("node.k8s.io", "runtimeclasses"),
    ("storage.k8s.io", "storageclasses"),
];
/// Above every real resource version.
const FIRST_VERSION: u64 = 1 << 60;

pub(super) fn consulted() -> impl Iterator<Item = Resource> {
    CONSULTED
        .into_iter()
        .map(|(group, resource)| resource_of(catalog::kind(group, resource)))
}

pub(super) fn resource_of(kind: &Kind) -> Resource {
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

pub(super) fn built_in(resource: &Resource) -> Option<&'static Arc<Kind>> {
    let is_it = |kind: &&Arc<Kind>| {
        kind.resource == resource.plural
            && kind.group == resource.group
            && kind.version == resource.version
    };
    catalog::kinds().iter().find(is_it)
}

pub(super) struct Sandbox {
    pub scope: Scope,
    pub cluster: Cluster,
    pub view: ClusterView,
    /// These changes are not yet shown to the controllers.
    pub changes: Vec<Changed>,
    consulted: Consulted,
    /// The ledgers, by plural and namespace, where a quota may apply.
    ledgers: BTreeMap<(String, String), Ledger>,
    writes: u64,
    pub now: Timestamp,
}

/// The consulted objects, by plural and key.
#[derive(Default)]
struct Consulted(BTreeMap<String, BTreeMap<Key, Arc<Value>>>);

impl View for Consulted {
    fn get(
        &self,
        _group: &str,
        resource: &str,
        namespace: Option<&str>,
        name: &str,
    ) -> Option<Value> {
        self.0
            .get(resource)?
            .get(&Key::new(namespace.unwrap_or_default(), name))
            .map(|object| Value::clone(object))
    }

    fn list(&self, _group: &str, resource: &str, namespace: Option<&str>) -> Vec<Value> {
        let all = self.0.get(resource).into_iter().flatten();
        let wanted =
            all.filter(|(key, _)| namespace.is_none_or(|namespace| key.namespace == namespace));
        wanted.map(|(_, object)| Value::clone(object)).collect()
    }
}

impl Sandbox {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            scope: Scope::Cluster,
            cluster: Cluster::default(),
            view: ClusterView::default(),
            changes: Vec::new(),
            consulted: Consulted::default(),
            ledgers: BTreeMap::new(),
            writes: 0,
            now,
        }
    }

    pub(super) fn has_namespace(&self, name: &str) -> bool {
        self.consulted.get("", "namespaces", None, name).is_some()
    }

    /// Returns an object of a kind that the controllers cache.
    pub(super) fn get(&self, Target { resource, key }: &Target) -> Option<Value> {
        macro_rules! find {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(if *resource == $resource { self.cluster.$field.get(key).map(|o| o.to_value()) } else)* { None }
            };
        }
        with_kinds!(find)
    }

    /// Creates an object of a built-in kind.
    pub(super) fn create(
        &mut self,
        resource: &Resource,
        namespace: &str,
        body: Value,
    ) -> Result<Value, ApiError> {
        let kind =
            built_in(resource).ok_or_else(|| ApiError::bad_request("not a built-in kind"))?;
        let ctx = clock::context(&administrator());
        let namespace = kind.namespaced.then_some(namespace);
        let mut object = verbs::prepare_create(kind, namespace, body, &ctx)?;

        if self.scope == Scope::Namespaces && *resource == Resource::POD {
            self.assume_classes(typed::core_v1::Pod::of(&object).spec());
        }

        // Plugins for other kinds need what only a server has, such as its roles.
        let is_admitted = [Resource::POD, Resource::PERSISTENT_VOLUME_CLAIM].contains(resource);
        let plugins = if is_admitted { PLUGINS } else { &[] };
        let request = Request::of(kind, &object);
        for plugin in plugins {
            plugin.mutate(&request.attributes(None), &mut object, &self.consulted)?;
        }

        let object = verbs::finish_create(kind, object, &ctx)?;
        for plugin in plugins {
            plugin.validate(&request.attributes(None), &object, &self.consulted)?;
        }

        self.check_quota(kind, None, &object)?;
        self.put(resource, object.clone());
        Ok(object)
    }

    /// Admission would refuse a pod for classes that the user merely may not read.
    fn assume_classes(&mut self, pod: typed::core_v1::PodSpec<'_>) {
        let classes = [
            ("priorityclasses", pod.priority_class_name()),
            (
                "runtimeclasses",
                pod.runtime_class_name().unwrap_or_default(),
            ),
        ];
        for (plural, name) in classes.into_iter().filter(|(_, name)| !name.is_empty()) {
            let class = json!({"metadata": {"name": name}, "value": pod.priority().unwrap_or(0)});
            let known = self.consulted.0.entry(plural.to_owned()).or_default();
            known.insert(Key::new("", name), class.into());
        }
    }

    pub(super) fn check_quota(
        &self,
        kind: &Kind,
        old: Option<&Value>,
        object: &Value,
    ) -> Result<(), ApiError> {
        let request = Request::of(kind, object);
        let write = request.attributes(old);
        let none = Ledger::default();
        let quotas = resource_quota::quotas(&write, &self.consulted);
        let ledger = self
            .ledgers
            .get(&(kind.resource.clone(), request.namespace.clone()))
            .unwrap_or(&none);
        resource_quota::check(&write, object, &quotas, ledger.totals()).map(drop)
    }

    /// Tracks from now on what the objects of a kind use in a namespace.
    pub(super) fn count(&mut self, resource: &Resource, namespace: &str, objects: &[Value]) {
        let Some(kind) = built_in(resource) else {
            return;
        };
        let ledger = self
            .ledgers
            .entry((kind.resource.clone(), namespace.to_owned()))
            .or_default();
        for object in objects {
            let name = typed::metadata(object).name();
            ledger.set(name.into(), Some(Usage::of(kind, object)));
        }
    }

    /// Stores an object as it is.
    pub(super) fn put(&mut self, resource: &Resource, mut object: Value) {
        self.writes += 1;
        let version = (FIRST_VERSION + self.writes).to_string();
        set_meta(&mut object, "resourceVersion", Some(version.into()));
        let metadata = typed::metadata(&object);
        let key = Key::new(metadata.namespace(), metadata.name());

        if self
            .ledgers
            .contains_key(&(resource.plural.to_string(), key.namespace.clone()))
        {
            self.count(resource, &key.namespace, std::slice::from_ref(&object));
        }
        if let Ok(untyped) = serde_json::from_str(&object.to_string()) {
            self.feed(resource, untyped);
        }

        if *resource == Resource::NAMESPACE {
            // Its controller would create it.
            let accounts = self
                .consulted
                .0
                .entry("serviceaccounts".to_owned())
                .or_default();
            let account = json!({"metadata": {"namespace": key.name, "name": "default"}});
            accounts
                .entry(Key::new(&key.name, "default"))
                .or_insert_with(|| account.into());
        }

        if *resource == Resource::RESOURCE_QUOTA
            || CONSULTED.contains(&(&resource.group, &resource.plural))
        {
            self.consulted
                .0
                .entry(resource.plural.to_string())
                .or_default()
                .insert(key, object.into());
        }
    }

    /// Applies a JSON merge patch, if the object exists.
    pub(super) fn patch(&mut self, target: &Target, patch: &Value) {
        let Some(old) = self.get(target) else {
            return;
        };

        let mut new = old.clone();
        json_patch::merge(&mut new, patch);
        if AnyObject(&new).spec() != AnyObject(&old).spec() {
            let generation = typed::metadata(&old).generation() + 1;
            edit_metadata(&mut new).generation().set(generation);
        }
        if new != old {
            self.put(&target.resource, new);
        }
    }

    /// Shows an object to the controllers and the scheduler, if they read its kind.
    pub(super) fn feed(&mut self, resource: &Resource, object: Untyped) {
        macro_rules! watched {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(if *resource == $resource {
                    object.decode().ok().map(|object| Watched::$variant(WatchEvent::Apply(Arc::new(object))))
                } else)* { None }
            };
        }

        let Some(watched) = with_kinds!(watched) else {
            return;
        };
        show(&mut self.view, watched.clone());
        self.changes.extend(self.cluster.feed(watched, self.now));
    }

    pub(super) fn remove(&mut self, Target { resource, key }: &Target, uid: &str) {
        if let Some(ledger) = self
            .ledgers
            .get_mut(&(resource.plural.to_string(), key.namespace.clone()))
        {
            ledger.set(key.name.as_str().into(), None);
        }
        if *resource == Resource::POD {
            self.view.displace(key);
            self.view.forget_nomination(key);
        }
        self.changes
            .extend(self.cluster.record_removal(resource, key, uid, self.now));
    }
}

fn show(view: &mut ClusterView, watched: Watched) {
    match watched {
        Watched::Node(WatchEvent::Apply(node)) => view.set_node(node),
        Watched::Pod(WatchEvent::Apply(pod)) => drop(view.update(&pod, false)),
        Watched::Namespace(event) => drop(view.namespaces.feed(event)),
        Watched::Service(event) => drop(view.owners.services.feed(event)),
        Watched::ReplicationController(event) => {
            drop(view.owners.replication_controllers.feed(event))
        }
        Watched::ReplicaSet(event) => drop(view.owners.replica_sets.feed(event)),
        Watched::StatefulSet(event) => drop(view.owners.stateful_sets.feed(event)),
        Watched::PodDisruptionBudget(event) => drop(view.budgets.feed(event)),
        Watched::PersistentVolumeClaim(event) => drop(view.storage.claims.feed(event)),
        Watched::PersistentVolume(event) => drop(view.storage.volumes.feed(event)),
        Watched::DeviceClass(event) => drop(view.devices.classes.feed(event)),
        Watched::CSINode(event) => drop(view.storage.csi_nodes.feed(event)),
        Watched::StorageClass(WatchEvent::Apply(class)) => {
            // No provisioner runs here, so a claim that waits for one would keep its pod from every
            // node.
            let volume_binding_mode = Some("WaitForFirstConsumer".to_owned());
            let class = StorageClass {
                volume_binding_mode,
                ..Arc::unwrap_or_clone(class)
            };
            view.storage.classes.feed(WatchEvent::Apply(class.into()));
        }
        _ => {}
    }
}

pub(super) fn administrator() -> User {
    User::new("kontiki:plan", vec![MASTERS.to_owned()])
}

/// What [`Attributes`] borrow.
struct Request<'a> {
    kind: &'a Kind,
    namespace: String,
    name: String,
    user: User,
    warnings: Warnings,
    audit: AuditAnnotations,
}

impl<'a> Request<'a> {
    fn of(kind: &'a Kind, object: &Value) -> Self {
        let [namespace, name] = ["namespace", "name"].map(|field| meta(object, field).to_owned());
        Self {
            kind,
            namespace,
            name,
            user: administrator(),
            warnings: Warnings::default(),
            audit: AuditAnnotations::default(),
        }
    }

    fn attributes(&'a self, old: Option<&'a Value>) -> Attributes<'a> {
        Attributes {
            operation: if old.is_some() {
                Operation::Update
            } else {
                Operation::Create
            },
            kind: self.kind,
            subresource: "",
            namespace: self.kind.namespaced.then_some(&self.namespace),
            name: &self.name,
            user: &self.user,
            old,
            dry_run: true,
            options: &Value::Null,
            warnings: &self.warnings,
            audit: &self.audit,
        }
    }
}
