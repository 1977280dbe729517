//! Services and controllers, whose pods are spread by default.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, ReplicationController, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector as SelectorObject;
use kontiki_informers::cache::{Index, ObjectCache};
use kontiki_informers::object::Object;
use kontiki_informers::resource::Resource;
use kontiki_schema::selector::LabelSelector;

#[derive(Clone, Debug)]
pub struct Owners {
    pub services: ObjectCache<Service>,
    pub replication_controllers: ObjectCache<ReplicationController>,
    pub replica_sets: ObjectCache<ReplicaSet>,
    pub stateful_sets: ObjectCache<StatefulSet>,
}

impl Default for Owners {
    fn default() -> Self {
        Self {
            services: ObjectCache::new(|service| Vec::from_iter(Index::of_selector(service))),
            replication_controllers: ObjectCache::default(),
            replica_sets: ObjectCache::default(),
            stateful_sets: ObjectCache::default(),
        }
    }
}

impl Owners {
    pub fn is_listed(&self) -> bool {
        self.services.is_listed()
            && self.replication_controllers.is_listed()
            && self.replica_sets.is_listed()
            && self.stateful_sets.is_listed()
    }

    /// Selects the pods that belong to the same Services and controller; `None` if there are none
    /// of them.
    pub fn selector(&self, pod: &Pod) -> Option<LabelSelector> {
        let services = self.services.selecting(pod);
        let selectors = services.filter_map(|service| service.spec.as_ref()?.selector.as_ref());
        let mut labels: BTreeMap<String, String> =
            selectors.flat_map(|selector| selector.clone()).collect();
        let mut expressions = Vec::new();
        if let Some(of_controller) = self.controller_selector(pod) {
            labels.extend(of_controller.match_labels.into_iter().flatten());
            expressions.extend(of_controller.match_expressions.into_iter().flatten());
        }

        let selector = SelectorObject {
            match_labels: Some(labels),
            match_expressions: Some(expressions),
        };
        LabelSelector::of_object(selector).filter(|selector| !selector.is_empty())
    }

    fn controller_selector(&self, pod: &Pod) -> Option<SelectorObject> {
        if let Some(key) = pod.controlled_by(&Resource::REPLICA_SET) {
            return Some(self.replica_sets.get(&key)?.spec.selector.clone());
        }
        if let Some(key) = pod.controlled_by(&Resource::STATEFUL_SET) {
            return Some(self.stateful_sets.get(&key)?.spec.selector.clone());
        }
        let key = pod.controlled_by(&Resource::REPLICATION_CONTROLLER)?;
        let labels = self
            .replication_controllers
            .get(&key)?
            .spec
            .as_ref()?
            .selector
            .clone();
        Some(SelectorObject {
            match_labels: labels,
            match_expressions: None,
        })
    }
}
