//! The status of Ingresses that the node agents serve: the addresses at which they listen.
//!
//! Each agent names its sockets in an annotation of its Node. Ingresses of other classes belong to
//! other controllers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::ingress::{self, OwnClasses, SOCKETS_ANNOTATION};
use serde_json::{Value, json};

use super::cluster::nodes::is_ready;
use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};

#[derive(Debug)]
pub(crate) struct Ingresses;

impl Controller for Ingresses {
    fn name(&self) -> &'static str {
        "ingress-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let all = || cluster.ingresses.iter().map(|ingress| ingress.key());
        match changed {
            Changed::Ingress(change) => keys.push(change.object().key()),
            Changed::IngressClass(_) => keys.extend(all()),
            Changed::Node(change)
                if change.old.as_deref().map(sockets) != change.new.as_deref().map(sockets) =>
            {
                keys.extend(all());
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let Some(ingress) = cluster
            .ingresses
            .get(key)
            .filter(|ingress| !ingress.is_terminating())
        else {
            return Plan::nothing();
        };
        let classes = OwnClasses::of(cluster.ingress_classes.iter().map(AsRef::as_ref));
        if !classes.serve(ingress) {
            return Plan::nothing();
        }

        let mut by_address: BTreeMap<IpAddr, BTreeSet<u16>> = BTreeMap::new();
        for socket in cluster.nodes.iter().flat_map(|node| sockets(node)) {
            by_address
                .entry(socket.ip())
                .or_default()
                .insert(socket.port());
        }

        let point = |(address, ports): (&IpAddr, &BTreeSet<u16>)| {
            let ports: Vec<Value> = ports
                .iter()
                .map(|port| json!({"port": port, "protocol": "TCP"}))
                .collect();
            json!({"ip": address, "ports": ports})
        };
        let wanted: Vec<Value> = by_address.iter().map(point).collect();

        let current = ingress
            .status
            .as_ref()
            .and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        let current = current.and_then(|points| serde_json::to_value(points).ok());
        let wanted = if wanted.is_empty() {
            Value::Null
        } else {
            wanted.into()
        };
        if current.unwrap_or_default() == wanted {
            return Plan::nothing();
        }

        let patch = json!({"status": {"loadBalancer": {"ingress": wanted}}});
        Plan::one(object::patch(
            &Resource::INGRESS,
            ingress.as_ref(),
            Some("status"),
            patch,
        ))
    }
}

/// Where a node serves Ingresses, if it is alive.
fn sockets(node: &Node) -> BTreeSet<SocketAddr> {
    match node.annotation(SOCKETS_ANNOTATION) {
        Some(named) if is_ready(node) => ingress::sockets(named).collect(),
        _ => BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_informers::action::Action;

    use super::*;
    use crate::cluster::fixture::now;

    fn node(name: &str, ready: &str, sockets: &str) -> Value {
        let annotations = json!({SOCKETS_ANNOTATION: sockets});
        let conditions = json!([{"type": "Ready", "status": ready}]);
        json!({"kind": "Node", "metadata": {"name": name, "annotations": annotations}, "status": {"conditions": conditions}})
    }

    fn class(name: &str, controller: &str) -> Value {
        json!({"kind": "IngressClass", "metadata": {"name": name}, "spec": {"controller": controller}})
    }

    /// The new addresses of an Ingress, if they change.
    fn planned(class_name: &str, current: &Value, nodes: &[Value]) -> Option<Value> {
        let ingress = json!({
            "kind": "Ingress",
            "metadata": {"name": "web", "namespace": "a", "uid": "u"},
            "spec": {"ingressClassName": class_name},
            "status": {"loadBalancer": {"ingress": current}},
        });
        let classes = [
            class("kontiki", "kontiki/ingress"),
            class("nginx", "k8s.io/ingress-nginx"),
        ];
        let cluster =
            Cluster::default().with(classes.into_iter().chain(nodes.to_vec()).chain([ingress]));
        let plan = Ingresses.reconcile(&cluster, &Key::new("a", "web"), &Attempt::default(), now());
        plan.actions().find_map(|action| match action {
            Action::Patch { patch, .. } => Some(patch["status"]["loadBalancer"]["ingress"].clone()),
            _ => None,
        })
    }

    #[test]
    fn an_ingress_has_the_addresses_of_serving_nodes() {
        let nodes = [
            node("1", "True", "192.0.2.1:443,192.0.2.1:80"),
            node("2", "Unknown", "192.0.2.2:80"),
            node("3", "True", ""),
        ];
        let ports = json!([{"port": 80, "protocol": "TCP"}, {"port": 443, "protocol": "TCP"}]);
        let served = json!([{"ip": "192.0.2.1", "ports": ports}]);

        assert_eq!(
            planned("kontiki", &Value::Null, &nodes),
            Some(served.clone())
        );
        assert_eq!(planned("kontiki", &served, &nodes), None);
        assert_eq!(planned("kontiki", &served, &nodes[1..]), Some(Value::Null));
        assert_eq!(planned("nginx", &served, &nodes[1..]), None);
    }
}
