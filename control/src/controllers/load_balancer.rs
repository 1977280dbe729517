//! The load balancer of clusters without a cloud: a Service of type `LoadBalancer` gets the addresses of the nodes.
//!
//! The node agents lead its ports to its endpoints. Two Services cannot share a port, so the younger one waits. Services
//! with a `loadBalancerClass` belong to other controllers.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Service, ServiceSpec};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::controller::Controller;
use super::informers::{Changed, Cluster};
use super::object::{self, Object, node_condition};
use super::plan::{Action, Attempt, EventRecord, Plan, Step};
use super::resource::{Key, Resource};

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

#[derive(Debug)]
pub struct LoadBalancers;

impl Controller for LoadBalancers {
    fn name(&self) -> &'static str {
        "service-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let is_balanced = |service: &&std::sync::Arc<Service>| is_ours(service) || !ingress(service).is_empty();
        match changed {
            // A port may have become free for another Service.
            Changed::Service(change) => {
                keys.push(change.object().key());
                keys.extend(cluster.services.iter().filter(|service| is_ours(service)).map(|service| service.key()));
            }
            Changed::Node(_) => keys.extend(cluster.services.iter().filter(is_balanced).map(|service| service.key())),
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let Some(service) = cluster.services.get(key).filter(|service| !service.is_terminating()) else {
            return Plan::nothing();
        };
        let class = service.spec.as_ref().and_then(|spec| spec.load_balancer_class.as_ref());
        let wanted = match is_ours(service) && !has_rival(cluster, service) {
            true => addresses(cluster),
            false => BTreeSet::new(),
        };
        // Of another controller.
        if class.is_some() || ingress(service) == wanted {
            return Plan::nothing();
        }
        let points: Vec<Value> = wanted.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP"})).collect();
        let points = if points.is_empty() { Value::Null } else { points.into() };
        let patch = object::guarded(service.as_ref(), json!({"status": {"loadBalancer": {"ingress": points}}}));
        let target = object::target(&Resource::SERVICE, service.as_ref());
        let mut plan = Plan::one(Action::Patch { target, subresource: Some("status"), patch });
        if !wanted.is_empty() && ingress(service).is_empty() {
            plan.then([Step::from(EventRecord {
                about: object::reference(&Resource::SERVICE, service.as_ref()),
                component: "service-controller",
                warning: false,
                reason: "EnsuredLoadBalancer",
                message: "Ensured load balancer".to_owned(),
            })]);
        }
        plan
    }
}

fn is_ours(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none())
}

fn ingress(service: &Service) -> BTreeSet<String> {
    let status = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    status.iter().flat_map(|balancer| balancer.ingress.iter().flatten()).filter_map(|point| point.ip.clone()).collect()
}

/// Whether an older Service has one of the ports.
fn has_rival(cluster: &Cluster, service: &Service) -> bool {
    let age = |service: &Service| (service.metadata.creation_timestamp.clone(), service.uid().to_owned());
    let wanted = ports(service);
    let others = cluster.services.iter().filter(|other| is_ours(other) && !other.is_terminating());
    others.filter(|other| age(other) < age(service)).any(|other| !ports(other).is_disjoint(&wanted))
}

fn ports(service: &Service) -> BTreeSet<(i32, Option<String>)> {
    let ports = |spec: &ServiceSpec| spec.ports.clone().unwrap_or_default();
    service.spec.iter().flat_map(ports).map(|port| (port.port, port.protocol)).collect()
}

/// The addresses of all nodes that take part.
fn addresses(cluster: &Cluster) -> BTreeSet<String> {
    let is_ready = |node: &&std::sync::Arc<Node>| {
        node_condition(node, "Ready").is_some_and(|condition| condition.status == "True")
            && node.label(EXCLUDED).is_none()
    };
    let nodes = cluster.nodes.iter().filter(is_ready);
    let of = nodes.filter_map(|node| node.status.as_ref()?.addresses.as_ref()).flatten();
    of.filter(|address| address.type_ == "InternalIP").map(|address| address.address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::informers::fixture::now;

    fn node(name: &str, ready: &str) -> Value {
        let addresses = json!([{"type": "InternalIP", "address": format!("192.0.2.{name}")}, {"type": "Hostname", "address": name}]);
        let conditions = json!([{"type": "Ready", "status": ready}]);
        json!({"kind": "Node", "metadata": {"name": name}, "status": {"addresses": addresses, "conditions": conditions}})
    }

    fn service(name: &str, type_: &str, port: u16, ingress: &Value) -> Value {
        json!({
            "kind": "Service",
            "metadata": {"name": name, "namespace": "a", "uid": name},
            "spec": {"type": type_, "ports": [{"port": port, "protocol": "TCP"}]},
            "status": {"loadBalancer": {"ingress": ingress}},
        })
    }

    /// The new ingress of Service `web`, if it changes.
    fn planned(objects: impl IntoIterator<Item = Value>) -> Option<Value> {
        let cluster = Cluster::default().with(objects);
        let plan = LoadBalancers.reconcile(&cluster, &Key::new("a", "web"), &Attempt::default(), now());
        plan.actions().find_map(|action| match action {
            Action::Patch { patch, .. } => Some(patch["status"]["loadBalancer"]["ingress"].clone()),
            _ => None,
        })
    }

    #[test]
    fn a_load_balancer_has_the_addresses_of_ready_nodes() {
        let nodes = || [node("1", "True"), node("2", "False")];
        let ingress = json!([{"ip": "192.0.2.1", "ipMode": "VIP"}]);
        let with = |service| planned(nodes().into_iter().chain([service]));
        assert_eq!(with(service("web", "LoadBalancer", 80, &Value::Null)), Some(ingress.clone()));
        assert_eq!(with(service("web", "LoadBalancer", 80, &ingress)), None);
        assert_eq!(with(service("web", "ClusterIP", 80, &ingress)), Some(Value::Null));
        assert_eq!(with(service("web", "ClusterIP", 80, &Value::Null)), None);
    }

    #[test]
    fn the_younger_of_two_services_waits_for_the_port() {
        let older = |port| service("older", "LoadBalancer", port, &Value::Null);
        let with = |other| planned([node("1", "True"), service("web", "LoadBalancer", 80, &Value::Null), other]);
        assert_eq!(with(older(80)), None);
        assert!(with(older(81)).is_some());
    }
}
