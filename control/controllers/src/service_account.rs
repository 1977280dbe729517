//! Ensures that every active namespace has the ServiceAccount `default` and a ConfigMap with the CA
//! certificate.

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use serde_json::json;

use super::ControllersConfig;
use super::cluster::{Changed, Cluster, ROOT_CA};
use super::controller::Controller;
use super::plan::{Attempt, Plan};

/// Creates the ServiceAccount `default`.
#[derive(Debug)]
pub(crate) struct ServiceAccounts;

impl Controller for ServiceAccounts {
    fn name(&self) -> &'static str {
        "service-account-controller"
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Namespace(change) => keys.push(change.object().key()),
            Changed::ServiceAccount(change) if change.object().name() == "default" => {
                keys.push(Key::cluster(change.object().namespace()));
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let namespace = key.name.as_str();
        if !is_active(cluster, key)
            || cluster
                .service_accounts
                .get(&Key::new(namespace, "default"))
                .is_some()
        {
            return Plan::nothing();
        }

        let metadata = json!({"name": "default", "namespace": namespace});
        let object = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata});
        Plan::one(Action::Create {
            resource: Resource::SERVICE_ACCOUNT,
            namespace: namespace.into(),
            object,
        })
    }
}

/// Publishes the CA certificate in `kube-root-ca.crt`.
#[derive(Debug)]
pub(crate) struct RootCa {
    pem: String,
}

impl RootCa {
    pub(crate) fn new(config: &ControllersConfig) -> Self {
        Self {
            pem: config.root_ca_pem.clone(),
        }
    }
}

impl Controller for RootCa {
    fn name(&self) -> &'static str {
        "root-ca-cert-publisher"
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Namespace(change) => keys.push(change.object().key()),
            Changed::RootCa(change) => keys.push(Key::cluster(change.object().namespace())),
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let namespace = key.name.as_str();
        if self.pem.is_empty() || !is_active(cluster, key) {
            return Plan::nothing();
        }

        let data = json!({"ca.crt": self.pem});
        match cluster.root_cas.get(&Key::new(namespace, ROOT_CA)) {
            None => {
                let metadata = json!({
                    "name": ROOT_CA,
                    "namespace": namespace,
                    "annotations": {"kubernetes.io/description": "Contains a CA bundle that can be used to verify the \
                        kube-apiserver when using internal endpoints such as the internal service IP or \
                        kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes clusters."},
                });
                let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
                Plan::one(Action::Create {
                    resource: Resource::CONFIG_MAP,
                    namespace: namespace.into(),
                    object,
                })
            }
            Some(known) if known.data.as_ref().and_then(|d| d.get("ca.crt")) != Some(&self.pem) => {
                let patch = json!({"data": data});
                Plan::one(object::patch(
                    &Resource::CONFIG_MAP,
                    known.as_ref(),
                    None,
                    patch,
                ))
            }
            Some(_) => Plan::nothing(),
        }
    }
}

fn is_active(cluster: &Cluster, namespace: &Key) -> bool {
    cluster
        .namespaces
        .get(namespace)
        .is_some_and(|n| !n.is_terminating())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fixture::now;

    fn created(cluster: &Cluster, namespace: &str) -> Vec<String> {
        let controllers: [Box<dyn Controller>; 2] = [
            Box::new(ServiceAccounts),
            Box::new(RootCa { pem: "PEM".into() }),
        ];
        let plans = controllers.map(|c| {
            c.reconcile(
                cluster,
                &Key::cluster(namespace),
                &Attempt::default(),
                now(),
            )
        });
        let names = plans
            .iter()
            .flat_map(Plan::actions)
            .map(|action| match action {
                Action::Create { object, .. } => {
                    format!("create {}", object["metadata"]["name"].as_str().unwrap())
                }
                Action::Patch { target, .. } => format!("patch {}", target.key),
                other => panic!("unexpected {other:?}"),
            });
        names.collect()
    }

    #[test]
    fn a_new_namespace_gets_a_service_account_and_the_ca_certificate() {
        let cluster =
            Cluster::default().with([json!({"kind": "Namespace", "metadata": {"name": "a"}})]);
        assert_eq!(
            created(&cluster, "a"),
            ["create default", "create kube-root-ca.crt"]
        );
    }

    #[test]
    fn a_terminating_namespace_gets_nothing() {
        let metadata = json!({"name": "a", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let cluster = Cluster::default().with([json!({"kind": "Namespace", "metadata": metadata})]);
        assert!(created(&cluster, "a").is_empty() && created(&cluster, "absent").is_empty());
    }

    #[test]
    fn only_an_outdated_ca_certificate_is_replaced() {
        let ca = |pem: &str| json!({"kind": "ConfigMap", "metadata": {"name": ROOT_CA, "namespace": "a"}, "data": {"ca.crt": pem}});
        let account =
            json!({"kind": "ServiceAccount", "metadata": {"name": "default", "namespace": "a"}});
        let namespace = json!({"kind": "Namespace", "metadata": {"name": "a"}});
        let cluster = Cluster::default().with([namespace.clone(), account.clone(), ca("OLD")]);
        assert_eq!(created(&cluster, "a"), ["patch a/kube-root-ca.crt"]);
        let cluster = Cluster::default().with([namespace, account, ca("PEM")]);
        assert!(created(&cluster, "a").is_empty());
    }
}
