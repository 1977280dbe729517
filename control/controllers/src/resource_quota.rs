//! The quota controller: shows what a namespace uses of its quotas.
//!
//! Admission measures for itself, so a status that lags behind lets nothing through.

use std::collections::HashMap;

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_kinds::admission::resource_quota;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::limits::{QUOTA_INTERVAL, QUOTA_INTERVAL_MAX, QUOTA_INTERVAL_PER_OBJECT};
use super::plan::{Attempt, Plan};
use super::pods;

#[derive(Debug, Default)]
pub(crate) struct Quotas {
    /// When each quota was last measured, for which all pods of its namespace are read.
    measured: Mutex<HashMap<Key, Timestamp>>,
}

const KIND: Resource = Resource::RESOURCE_QUOTA;

impl Controller for Quotas {
    fn name(&self) -> &'static str {
        "resourcequota-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        if let Changed::ResourceQuota(change) = changed {
            keys.push(change.object().key());
        }
        // The claims of a class count for its extended resource.
        if let Changed::DeviceClass(change) = changed {
            let [old, new] = [&change.old, &change.new].map(|class| {
                class
                    .as_ref()?
                    .spec
                    .as_ref()?
                    .extended_resource_name
                    .as_ref()
            });
            if old != new {
                keys.extend(cluster.quotas.iter().map(|quota| quota.key()));
            }
        }
        if let Some(namespace) = changed
            .created_or_deleted_in()
            .or_else(|| namespace_of_growth(changed))
        {
            keys.extend(
                cluster
                    .quotas
                    .in_namespace(namespace)
                    .map(|quota| quota.key()),
            );
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let mut plan = Plan::nothing();
        let mut measured = self.measured.lock();
        let Some(quota) = cluster.quotas.get(key) else {
            measured.remove(key);
            return plan;
        };

        // A measurement takes time for each object, and all controllers wait for it.
        let size = u32::try_from(cluster.graph.size_of(&key.namespace)).unwrap_or(u32::MAX);
        let interval = (QUOTA_INTERVAL_PER_OBJECT * size).clamp(QUOTA_INTERVAL, QUOTA_INTERVAL_MAX);
        if let Some(next) = measured
            .get(key)
            .map(|last| *last + interval)
            .filter(|next| *next > now)
        {
            plan.wake(next);
            return plan;
        }
        measured.insert(key.clone(), now);

        let kinds = cluster
            .graph
            .kinds()
            .map(|kind| (&*kind.group, &*kind.plural));
        let wanted = resource_quota::status(&json!(quota), kinds, |group, plural| {
            objects(cluster, quota.namespace(), group, plural)
        });

        let stored = json!(quota.status);
        if stored != wanted {
            plan.patch_status(&KIND, &**quota, object::merge_patch(&stored, wanted));
        }
        plan
    }
}

/// The namespace of an object that may use more or less than before.
fn namespace_of_growth(changed: &Changed) -> Option<&str> {
    match changed {
        Changed::Pod(change) => {
            let old = change.old.as_ref()?;
            let new = change.new.as_ref()?;
            (old.spec != new.spec || pods::is_finished(old) != pods::is_finished(new))
                .then(|| new.namespace())
        }
        Changed::Service(change) => (change.old.as_ref()?.spec != change.new.as_ref()?.spec)
            .then(|| change.object().namespace()),
        Changed::PersistentVolumeClaim(change) => {
            (change.old.as_ref()? != change.new.as_ref()?).then(|| change.object().namespace())
        }
        _ => None,
    }
}

/// The objects of a kind. Those that are merely counted have no content.
fn objects(cluster: &Cluster, namespace: &str, group: &str, plural: &str) -> Vec<Value> {
    match (group, plural) {
        ("", "pods") => cluster
            .pods
            .in_namespace(namespace)
            .map(|pod| json!(pod))
            .collect(),
        ("", "services") => cluster
            .services
            .in_namespace(namespace)
            .map(|service| json!(service))
            .collect(),
        ("", "persistentvolumeclaims") => cluster
            .claims
            .in_namespace(namespace)
            .map(|claim| json!(claim))
            .collect(),
        ("resource.k8s.io", "resourceclaims") => cluster
            .resource_claims
            .in_namespace(namespace)
            .map(|claim| json!(claim))
            .collect(),
        ("resource.k8s.io", "deviceclasses") => cluster
            .device_classes
            .iter()
            .map(|class| json!(class))
            .collect(),
        _ => {
            let present = cluster
                .graph
                .in_namespace(namespace)
                .map(|vertex| &*vertex.resource);
            present
                .filter(|kind| kind.group == group && kind.plural == plural)
                .map(|_| Value::Null)
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::Simulation;

    fn pod(name: &str, cpu: &str) -> Value {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        json!({"kind": "Pod", "metadata": {"name": name, "namespace": "a"}, "spec": {"containers": [container]}})
    }

    #[test]
    fn the_status_follows_the_objects_and_the_limits() {
        let hard = json!({"requests.cpu": "2", "pods": "10", "count/deployments.apps": "3"});
        let quota = json!({"kind": "ResourceQuota", "metadata": {"name": "q", "namespace": "a"}, "spec": {"hard": hard}});
        let template = json!({"metadata": {}, "spec": {"containers": []}});
        let deployment = json!({
            "kind": "Deployment", "metadata": {"name": "d", "namespace": "a"}, "spec": {"selector": {}, "template": template},
        });
        let mut simulation =
            Simulation::new([quota, deployment, pod("one", "500m"), pod("two", "1")]);
        let key = Key::new("a", "q");
        let quotas = Quotas::default();
        let mut status = || {
            simulation.settle(&quotas, &key);
            simulation.get(&KIND, &key).unwrap()["status"].clone()
        };
        let used = json!({"requests.cpu": "1500m", "pods": "2", "count/deployments.apps": "1"});
        assert_eq!(status(), json!({"hard": hard, "used": used}));

        let fewer =
            json!({"spec": {"hard": {"requests.cpu": null, "count/deployments.apps": null}}});
        simulation.edit(&KIND, &key, &fewer);
        simulation.edit(
            &Resource::POD,
            &Key::new("a", "one"),
            &json!({"status": {"phase": "Succeeded"}}),
        );
        assert!(
            quotas
                .reconcile(
                    &simulation.cluster,
                    &key,
                    &Attempt::default(),
                    simulation.now
                )
                .wake_at
                .is_some()
        );
        simulation.now += QUOTA_INTERVAL;
        simulation.settle(&quotas, &key);
        let status = simulation.get(&KIND, &key).unwrap()["status"].clone();
        assert_eq!(
            status,
            json!({"hard": {"pods": "10"}, "used": {"pods": "1"}})
        );
    }
}
