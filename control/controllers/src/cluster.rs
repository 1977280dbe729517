//! The controllers' local view of the cluster: a cache for each kind, the ownership graph and the
//! heartbeats of nodes.
//!
//! The driver owns the only instance. [`Watched`] is its input; [`Changed`] describes the resulting
//! changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod,
    ReplicationController, ResourceQuota, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceTaintRule, ResourceClaim, ResourceClaimTemplate, ResourceSlice,
};
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass,
};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::{Change, Index, ObjectCache, WatchEvent};
use kontiki_informers::codec::Codec;
use kontiki_informers::compact::compact;
use kontiki_informers::measurement::Measurement;
use kontiki_informers::object::{Custom, Object};
use kontiki_informers::ownership::{OwnerGraph, Vertex};
use kontiki_informers::resource::{Key, Resource, Served};
use kontiki_informers::untyped::Untyped;
use kontiki_informers::watched::Watched;
use kontiki_informers::{volumes, with_caches, with_kinds};
use kontiki_rules::parts::Part;

use self::heartbeats::Heartbeats;
use self::scales::OwnerScale;
use super::{ControllersConfig, limits};

pub(crate) mod devices;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod gateways;
pub(crate) mod heartbeats;
pub(crate) mod indexes;
pub(crate) mod jobs;
mod lag;
pub(crate) mod nodes;
pub(crate) mod scales;
pub(crate) mod services;

macro_rules! define_changed {
    ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
        /// A change caused by a watch event or a write.
        #[derive(Clone, Debug)]
        pub enum Changed {
            $($variant(Change<$type>),)*
            Custom(Change<Custom>),
            /// An object of any kind, as the ownership graph has it.
            Vertex(Change<Vertex>),
            /// The autoscaler with a new measurement.
            Measured(Key),
        }
    };
}
with_caches!(define_changed);

impl Changed {
    /// The namespace, if an object is new or gone in one.
    pub(crate) fn created_or_deleted_in(&self) -> Option<&str> {
        let Self::Vertex(Change { old, new }) = self else {
            return None;
        };
        Some(old.as_ref().xor(new.as_ref())?.key.namespace.as_str())
            .filter(|namespace| !namespace.is_empty())
    }
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub struct Cluster {
    pub pods: ObjectCache<Pod>,
    pub nodes: ObjectCache<Node>,
    pub leases: ObjectCache<Lease>,
    pub namespaces: ObjectCache<Namespace>,
    pub replication_controllers: ObjectCache<ReplicationController>,
    pub replica_sets: ObjectCache<ReplicaSet>,
    pub deployments: ObjectCache<Deployment>,
    pub stateful_sets: ObjectCache<StatefulSet>,
    pub daemon_sets: ObjectCache<DaemonSet>,
    pub revisions: ObjectCache<ControllerRevision>,
    pub claims: ObjectCache<PersistentVolumeClaim>,
    pub volumes: ObjectCache<PersistentVolume>,
    pub storage_classes: ObjectCache<StorageClass>,
    pub attributes_classes: ObjectCache<VolumeAttributesClass>,
    pub csi_nodes: ObjectCache<CSINode>,
    pub csi_drivers: ObjectCache<CSIDriver>,
    pub capacities: ObjectCache<CSIStorageCapacity>,
    pub attachments: ObjectCache<VolumeAttachment>,
    pub device_classes: ObjectCache<DeviceClass>,
    pub device_taint_rules: ObjectCache<DeviceTaintRule>,
    pub resource_claims: ObjectCache<ResourceClaim>,
    pub claim_templates: ObjectCache<ResourceClaimTemplate>,
    pub resource_slices: ObjectCache<ResourceSlice>,
    pub jobs: ObjectCache<Job>,
    pub cron_jobs: ObjectCache<CronJob>,
    pub budgets: ObjectCache<PodDisruptionBudget>,
    pub autoscalers: ObjectCache<HorizontalPodAutoscaler>,
    pub services: ObjectCache<Service>,
    pub endpoints: ObjectCache<Endpoints>,
    pub endpoint_slices: ObjectCache<EndpointSlice>,
    pub ingresses: ObjectCache<Ingress>,
    pub ingress_classes: ObjectCache<IngressClass>,
    pub quotas: ObjectCache<ResourceQuota>,
    pub service_accounts: ObjectCache<ServiceAccount>,
    pub cluster_roles: ObjectCache<ClusterRole>,
    pub validating_policies: ObjectCache<ValidatingAdmissionPolicy>,
    pub certificate_requests: ObjectCache<CertificateSigningRequest>,
    pub root_cas: ObjectCache<ConfigMap>,
    pub token_secrets: ObjectCache<Secret>,
    pub join_tokens: ObjectCache<Secret>,
    pub tls_secrets: ObjectCache<Secret>,
    pub gateway_secrets: ObjectCache<Secret>,
    /// The kinds of the Gateway API, once they are installed.
    pub customs: BTreeMap<Resource, ObjectCache<Custom>>,
    /// Kinds that are only in the graph, and until when to wait for their first list. `None` once
    /// they have been listed.
    others: BTreeMap<Resource, Option<Timestamp>>,
    pub graph: OwnerGraph,
    /// The kinds of which a namespace can have objects; `None` until they are known.
    pub namespaced_kinds: Option<Vec<Resource>>,
    pub measurements: BTreeMap<Key, Arc<Measurement>>,
    /// The scales of owners, by uid.
    pub(crate) scales: BTreeMap<Arc<str>, OwnerScale>,
    pub(crate) heartbeats: Heartbeats,
    /// As in [`ControllersConfig`].
    pub unreachable_toleration_s: Option<i64>,
    pub(crate) has_local_storage: bool,
}

impl Default for Cluster {
    fn default() -> Self {
        Self::new(&ControllersConfig::default())
    }
}

impl Cluster {
    pub fn new(config: &ControllersConfig) -> Self {
        let mut graph = OwnerGraph::default();
        macro_rules! register {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => { $(graph.add_kind(&$resource);)* };
        }
        with_kinds!(register);

        Self {
            pods: ObjectCache::new(indexes::pod),
            nodes: ObjectCache::new(indexes::node),
            leases: ObjectCache::default(),
            namespaces: ObjectCache::default(),
            replication_controllers: ObjectCache::new(indexes::replication_controller),
            replica_sets: ObjectCache::new(indexes::replica_set),
            deployments: ObjectCache::new(indexes::deployment),
            stateful_sets: ObjectCache::default(),
            daemon_sets: ObjectCache::new(indexes::daemon_set),
            revisions: ObjectCache::new(|revision| {
                Index::labels(revision)
                    .chain([Index::owner(revision)])
                    .collect()
            }),
            claims: ObjectCache::new(indexes::claim),
            volumes: ObjectCache::new(volumes::index),
            storage_classes: ObjectCache::default(),
            attributes_classes: ObjectCache::default(),
            csi_nodes: ObjectCache::default(),
            csi_drivers: ObjectCache::default(),
            capacities: ObjectCache::new(kontiki_informers::capacity::index),
            attachments: ObjectCache::new(indexes::attachment),
            device_classes: ObjectCache::default(),
            device_taint_rules: ObjectCache::default(),
            resource_claims: ObjectCache::new(devices::index_claim),
            claim_templates: ObjectCache::default(),
            resource_slices: ObjectCache::new(devices::index_slice),
            jobs: ObjectCache::new(indexes::job),
            cron_jobs: ObjectCache::default(),
            budgets: ObjectCache::new(indexes::budget),
            autoscalers: ObjectCache::default(),
            services: ObjectCache::new(indexes::service),
            endpoints: ObjectCache::default(),
            endpoint_slices: ObjectCache::new(indexes::endpoint_slice),
            ingresses: ObjectCache::default(),
            ingress_classes: ObjectCache::default(),
            quotas: ObjectCache::default(),
            service_accounts: ObjectCache::default(),
            cluster_roles: ObjectCache::default(),
            validating_policies: ObjectCache::default(),
            certificate_requests: ObjectCache::default(),
            root_cas: ObjectCache::default(),
            token_secrets: ObjectCache::default(),
            join_tokens: ObjectCache::default(),
            tls_secrets: ObjectCache::default(),
            gateway_secrets: ObjectCache::default(),
            customs: BTreeMap::new(),
            others: BTreeMap::new(),
            graph,
            namespaced_kinds: None,
            measurements: BTreeMap::new(),
            scales: BTreeMap::new(),
            heartbeats: Heartbeats::new(config.node_grace, config.steady_revision),
            unreachable_toleration_s: config.unreachable_toleration_s,
            has_local_storage: !config.disabled.contains(Part::LocalStorage),
        }
    }
}

impl Cluster {
    /// Starts to cache the metadata of new kinds, and drops the objects of those that are gone.
    fn set_kinds(&mut self, served: &[Served], now: Timestamp) -> Vec<Changed> {
        let deletable = served
            .iter()
            .filter(|kind| kind.deletable && kind.resource.namespaced);
        self.namespaced_kinds = Some(deletable.map(|kind| kind.resource.clone()).collect());

        let is_served = |resource: &Resource| {
            served
                .iter()
                .any(|kind| kind.resource == *resource && kind.watchable)
        };
        self.customs.retain(|resource, _| is_served(resource));

        let mut removed = Vec::new();
        for (resource, _) in self
            .others
            .extract_if(.., |resource, _| !is_served(resource))
        {
            removed.extend(
                self.graph
                    .remove_kind(&resource)
                    .into_iter()
                    .map(Changed::Vertex),
            );
        }

        for resource in served
            .iter()
            .filter(|kind| kind.watchable)
            .map(|kind| &kind.resource)
        {
            if self::gateways::reads(resource) {
                self.customs.entry(resource.clone()).or_default();
            }
            // The graph has the kinds that are cached in full from the start.
            if self.graph.add_kind(resource) {
                let deadline = now + limits::FIRST_LIST_WAIT_MAX;
                self.others.insert(resource.clone(), Some(deadline));
            }
        }
        removed
    }

    /// Whether the first list of a kind is still worth waiting for. It may never come, for example
    /// while the kind's conversion webhook is down.
    pub(crate) fn awaits_list(&self, now: Timestamp) -> bool {
        !self.is_ready() || self.others.values().flatten().any(|until| now < *until)
    }

    /// Whether all kinds that are cached in full have been listed, which suffices for most
    /// controllers.
    pub(crate) fn is_ready(&self) -> bool {
        let mut listed = self.namespaced_kinds.is_some();
        macro_rules! all_listed {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => { $(listed &= self.$field.is_listed();)* };
        }
        with_caches!(all_listed);
        listed
    }

    /// Applies a watch event.
    pub fn feed(&mut self, watched: Watched, now: Timestamp) -> Vec<Changed> {
        macro_rules! dispatch {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                match watched {
                    $(Watched::$variant(event) => self.$field.feed(event).into_iter().map(Changed::$variant).collect(),)*
                    Watched::Kinds(served) => self.set_kinds(&served, now),
                    Watched::Measured(key, Some(measurement)) => {
                        self.measurements.insert(key.clone(), measurement);
                        vec![Changed::Measured(key)]
                    }
                    Watched::Measured(key, None) => {
                        self.measurements.remove(&key);
                        Vec::new()
                    }
                    Watched::Custom(resource, event) => {
                        let changes = self.customs.get_mut(&resource).map(|cache| cache.feed(event));
                        changes.into_iter().flatten().map(Changed::Custom).collect()
                    }
                    Watched::Other(resource, event) => {
                        if let (WatchEvent::InitDone, Some(deadline)) = (&event, self.others.get_mut(&resource)) {
                            *deadline = None;
                        }
                        self.graph.feed(&resource, event).into_iter().map(Changed::Vertex).collect()
                    }
                }
            };
        }
        let changed: Vec<Changed> = with_caches!(dispatch);
        self.update_derived(changed, now)
    }

    /// Applies the response to our own write. Responses of another kind are ignored, and so are
    /// those that the watch has overtaken, which saves parsing them.
    pub(crate) fn record_write(
        &mut self,
        resource: &Resource,
        object: Untyped,
        now: Timestamp,
    ) -> Vec<Changed> {
        fn read<K: kube::Resource + Codec + Clone + 'static>(object: Untyped) -> Option<Arc<K>> {
            object.decode().ok().map(compact)
        }
        macro_rules! dispatch {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(if *resource == $resource {
                    let object = Some(object).filter(|object| self.$field.is_news(&object.metadata));
                    let changes = object.and_then(read::<$type>).map(|object| self.$field.record_write(object, now));
                    changes.into_iter().flatten().map(Changed::$variant).collect()
                } else)* if *resource == Resource::CONFIG_MAP {
                    let object = read::<ConfigMap>(object).filter(|o| o.name() == ROOT_CA);
                    let changes = object.map(|object| self.root_cas.record_write(object, now));
                    changes.into_iter().flatten().map(Changed::RootCa).collect()
                } else if *resource == Resource::SECRET {
                    let object = read::<Secret>(object).filter(|o| o.type_.as_deref() == Some(TOKEN_SECRET));
                    let changes = object.map(|object| self.token_secrets.record_write(object, now));
                    changes.into_iter().flatten().map(Changed::TokenSecret).collect()
                } else {
                    Vec::new()
                }
            };
        }
        let changed: Vec<Changed> = with_kinds!(dispatch);
        self.update_derived(changed, now)
    }

    /// Applies a deletion of ours that removed the object.
    pub fn record_removal(
        &mut self,
        resource: &Resource,
        key: &Key,
        uid: &str,
        now: Timestamp,
    ) -> Vec<Changed> {
        macro_rules! dispatch {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(if *resource == $resource { self.$field.record_removal(key, uid).map(Changed::$variant) } else)* {
                    self.graph.delete(uid).map(Changed::Vertex)
                }
            };
        }
        let changed: Vec<Changed> = with_kinds!(dispatch).into_iter().collect();
        self.update_derived(changed, now)
    }

    /// Drops objects of our own writes that no watch event has confirmed in time, and checks the
    /// heartbeats.
    pub(crate) fn expire_unconfirmed(&mut self, now: Timestamp) -> Vec<Changed> {
        let mut changed = Vec::new();
        macro_rules! expire {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(changed.extend(self.$field.expire_unconfirmed(now).into_iter().map(Changed::$variant));)*
            };
        }
        with_caches!(expire);
        self.update_derived(changed, now)
    }

    /// When to call [`Self::expire_unconfirmed`].
    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        macro_rules! earliest {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                [self.heartbeats.next_check(), $(self.$field.next_expiry(),)*].into_iter().flatten().min()
            };
        }
        with_caches!(earliest)
    }

    /// All objects as unchanged, for a resync.
    pub(crate) fn all_objects(&self) -> Vec<Changed> {
        let mut all = Vec::new();
        macro_rules! collect {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(all.extend(self.$field.iter().map(|o| {
                    Changed::$variant(Change { old: Some(Arc::clone(o)), new: Some(Arc::clone(o)) })
                }));)*
            };
        }
        with_caches!(collect);

        let unchanged = |vertex| Change {
            old: Some(Arc::clone(vertex)),
            new: Some(Arc::clone(vertex)),
        };
        all.extend(self.graph.iter().map(unchanged).map(Changed::Vertex));
        all
    }

    /// Updates the graph and the heartbeats, and appends the changes of the graph.
    fn update_derived(&mut self, mut changed: Vec<Changed>, now: Timestamp) -> Vec<Changed> {
        self.heartbeats.advance(now);

        let mut vertices = Vec::new();
        for change in &changed {
            macro_rules! update_graph {
                ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                    match change {
                        $(Changed::$variant(Change { new: Some(new), .. }) => self.graph.put(&$resource, &new.metadata),
                        Changed::$variant(change) => self.graph.delete(change.object().uid()),)*
                        _ => None,
                    }
                };
            }
            vertices.extend(with_kinds!(update_graph));

            match change {
                Changed::Lease(Change {
                    new: Some(lease), ..
                }) if lease.namespace() == NODE_LEASES => {
                    self.heartbeats.record_lease(lease, now);
                }
                Changed::Node(Change {
                    new: Some(node), ..
                }) => self.heartbeats.record_node(node, now),
                Changed::Node(change) => self.heartbeats.forget(change.object().name()),
                Changed::Vertex(change) if change.new.is_none() => {
                    self.scales.remove(&change.object().uid);
                }
                _ => {}
            }
        }

        if self.nodes.is_listed() && self.leases.is_listed() {
            self.heartbeats.set_listed();
        }

        changed.extend(vertices.into_iter().map(Changed::Vertex));
        changed
    }
}

/// Name of the ConfigMap with the cluster's CA certificate.
pub(crate) const ROOT_CA: &str = "kube-root-ca.crt";
/// Type of Secrets with the token of a ServiceAccount.
pub(crate) const TOKEN_SECRET: &str = "kubernetes.io/service-account-token";
/// Namespace of the leases that serve as heartbeats.
pub(crate) const NODE_LEASES: &str = "kube-node-lease";

/// The volume of the claim with this key.
pub(crate) fn bound_to<'a>(cluster: &'a Cluster, claim: &Key) -> Option<&'a Arc<PersistentVolume>> {
    cluster.volumes.get(&Key::cluster(volumes::volume_name(
        cluster.claims.get(claim)?,
    )?))
}
