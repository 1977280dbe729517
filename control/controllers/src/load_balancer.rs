//! The load balancer of clusters without a cloud.
//!
//! With a [`pool`], each Service of type `LoadBalancer` gets an address of its own. Without one, it
//! gets [`node_addresses`], and waits while one of its ports has another owner. Services with a
//! `loadBalancerClass` belong to other controllers.

mod node_addresses;
mod pool;

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::cache::{Change, Index};
use kontiki_informers::object;
use kontiki_informers::object::{Object, node_condition};
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::events::EventRecord;
use kontiki_rules::keywords::{Keyword, TrafficPolicy};
use kontiki_rules::load_balancer::{ANNOUNCED, announced_by};
use kontiki_rules::network::Network;
use serde_json::{Value, json};

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan, Step};
use super::{endpoint_slices, pods};
use crate::cluster::nodes::is_ready;
use crate::cluster::services::{has_host_ports, is_external, is_ours};

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

#[derive(Debug, Default)]
pub(crate) struct LoadBalancers {
    pub pool: Vec<Network>,
}

impl Controller for LoadBalancers {
    fn name(&self) -> &'static str {
        "service-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        let all = || {
            cluster
                .services
                .by(&Index::Balanced)
                .map(|service| service.key())
        };
        match changed {
            Changed::Service(change) => {
                keys.push(change.object().key());
                // A port or an address may have become free for another Service.
                if change.old.as_deref().is_some_and(is_external) {
                    keys.extend(all());
                }
            }
            Changed::Node(change) if change.alters(offer) => keys.extend(all()),
            Changed::Endpoints(change) if change.object().key() == node_addresses::servers() => {
                keys.extend(all())
            }
            Changed::Pod(change) if self.pool.is_empty() && frees_host_ports(change) => {
                keys.extend(all())
            }
            Changed::EndpointSlice(change) => {
                let is_balanced =
                    |key: &Key| cluster.services.get(key).is_some_and(|it| is_ours(it));
                keys.extend(pool::service_of(change.object()).filter(is_balanced))
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let is_foreign = |service: &Service| {
            service
                .spec
                .iter()
                .any(|spec| spec.load_balancer_class.is_some())
        };
        let Some(service) = cluster
            .services
            .get(key)
            .filter(|service| !service.is_terminating() && !is_foreign(service))
        else {
            return Plan::nothing();
        };

        let outcome = self.addresses(cluster, service);
        let wanted = outcome.clone().unwrap_or_default();
        let old = service
            .status
            .as_ref()
            .and_then(|status| status.conditions.as_deref())
            .unwrap_or_default();
        let announced = old.iter().find(|condition| condition.type_ == ANNOUNCED);
        let pooled = match wanted.first() {
            Some(address) if !self.pool.is_empty() => address.parse().ok(),
            _ => None,
        };
        let announce = pooled.map(|address| {
            announcement(&pool::announcers(cluster, service, address), announced, now)
        });

        let mut plan = Plan::nothing();
        if ingress(service) != wanted || announced != announce.as_ref() {
            let points: Vec<Value> = wanted
                .iter()
                .map(|ip| json!({"ip": ip, "ipMode": "VIP"}))
                .collect();
            let conditions: Vec<_> = old
                .iter()
                .filter(|condition| condition.type_ != ANNOUNCED)
                .chain(&announce)
                .collect();
            let status = json!({
                "loadBalancer": {"ingress": (!points.is_empty()).then_some(points)},
                "conditions": (!conditions.is_empty()).then_some(conditions),
            });
            let patch = json!({"status": status});
            plan = Plan::one(object::patch(
                &Resource::SERVICE,
                service.as_ref(),
                Some("status"),
                patch,
            ));
        }

        let (reason, message) = match outcome {
            Err(why) => ("SyncLoadBalancerFailed", why),
            Ok(_) if !wanted.is_empty() && ingress(service).is_empty() => {
                ("EnsuredLoadBalancer", "Ensured load balancer")
            }
            Ok(_) => return plan,
        };

        let about = object::reference(&Resource::SERVICE, service.as_ref());
        let component = self.name();
        let warning = outcome.is_err();
        plan.then([Step::from(EventRecord {
            about,
            component,
            warning,
            reason,
            message: message.to_owned(),
        })]);
        plan
    }
}

impl LoadBalancers {
    /// The addresses that a Service should have, or why it has to wait.
    fn addresses(
        &self,
        cluster: &Cluster,
        service: &Service,
    ) -> Result<BTreeSet<String>, &'static str> {
        if !is_ours(service) {
            return Ok(BTreeSet::new());
        }
        if service.spec.iter().any(|spec| {
            spec.ip_families
                .as_ref()
                .is_some_and(|families| *families == ["IPv6"])
        }) {
            return Err("load balancers have IPv4 addresses, but spec.ipFamilies lacks IPv4");
        }

        if !self.pool.is_empty() {
            return Ok([pool::address(&self.pool, cluster, service)?.to_string()].into());
        }
        node_addresses::addresses(cluster, service)
    }
}

/// Keeps the current node while it qualifies, because a move ends connections.
fn announcement(nodes: &[&str], old: Option<&Condition>, now: Timestamp) -> Condition {
    let mut messages: Vec<String> = nodes.iter().copied().map(announced_by).collect();
    let (status, reason) = if messages.is_empty() {
        ("False", "NoNode")
    } else {
        ("True", "NodeChosen")
    };
    if messages.is_empty() {
        messages.push("no ready node can serve the address".to_owned());
    }

    old.filter(|old| messages.contains(&old.message))
        .cloned()
        .unwrap_or_else(|| Condition {
            type_: ANNOUNCED.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: messages.swap_remove(0),
            last_transition_time: object::time(now),
            observed_generation: None,
        })
}

fn requested(service: &Service) -> Option<&str> {
    service
        .spec
        .as_ref()?
        .load_balancer_ip
        .as_deref()
        .filter(|address| !address.is_empty())
}

fn age(service: &Service) -> (&Option<Time>, &str) {
    (&service.metadata.creation_timestamp, service.uid())
}

/// All that load balancers read of a node. Its heartbeats change none of it.
fn offer(node: &Node) -> impl PartialEq {
    let ready = node_condition(node, "Ready").map(|condition| &condition.status);
    let status = node
        .status
        .as_ref()
        .map(|status| (&status.addresses, &status.daemon_endpoints));
    (
        ready,
        status,
        node.label(EXCLUDED),
        &node.metadata.annotations,
    )
}

fn frees_host_ports(change: &Change<Pod>) -> bool {
    let had_ports = change.old.as_deref().is_some_and(has_host_ports);
    had_ports && change.new.as_deref().is_none_or(pods::is_finished)
}

fn ingress(service: &Service) -> BTreeSet<String> {
    let status = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    status
        .iter()
        .flat_map(|balancer| balancer.ingress.iter().flatten())
        .filter_map(|point| point.ip.clone())
        .collect()
}

/// Returns the nodes that have a ready pod, if the Service has `externalTrafficPolicy: Local`. The
/// others drop connections.
fn local_nodes<'a>(cluster: &'a Cluster, service: &'a Service) -> Option<BTreeSet<&'a str>> {
    let policy = service.spec.as_ref()?.external_traffic_policy.as_deref();
    if !TrafficPolicy::Local.is(policy) {
        return None;
    }

    let slices = endpoint_slices::of_service(cluster, service);
    let endpoints = slices.flat_map(|slice| slice.endpoints.iter().flatten());
    let ready = endpoints.filter(|it| it.conditions.iter().all(|state| state.ready != Some(false)));
    Some(ready.filter_map(|it| it.node_name.as_deref()).collect())
}

/// The nodes that take part.
fn nodes(cluster: &Cluster) -> impl Iterator<Item = &Arc<Node>> {
    cluster
        .nodes
        .iter()
        .filter(move |node| is_ready(node) && node.label(EXCLUDED).is_none())
}

#[cfg(test)]
mod tests {
    use kontiki_informers::action::Action;

    use super::*;
    use crate::cluster::fixture::now;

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
        let plan = LoadBalancers::default().reconcile(
            &cluster,
            &Key::new("a", "web"),
            &Attempt::default(),
            now(),
        );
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

        assert_eq!(
            with(service("web", "LoadBalancer", 80, &Value::Null)),
            Some(ingress.clone())
        );
        assert_eq!(with(service("web", "LoadBalancer", 80, &ingress)), None);
        assert_eq!(
            with(service("web", "ClusterIP", 80, &ingress)),
            Some(Value::Null)
        );
        assert_eq!(with(service("web", "ClusterIP", 80, &Value::Null)), None);
    }

    #[test]
    fn with_the_local_policy_only_nodes_with_a_pod_are_listed() {
        let with_pods_on = |nodes: &[&str]| {
            let mut web = service("web", "LoadBalancer", 80, &Value::Null);
            web["spec"]["externalTrafficPolicy"] = "Local".into();
            let endpoints = nodes
                .iter()
                .map(|node| json!({"addresses": ["10.0.0.1"], "nodeName": node}));
            let slice = json!({
                "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": Vec::from_iter(endpoints),
                "metadata": {"name": "s", "namespace": "a", "labels": {"kubernetes.io/service-name": "web"}},
            });
            planned([node("1", "True"), node("2", "True"), web, slice]).unwrap()
        };

        assert_eq!(
            with_pods_on(&["2"]),
            json!([{"ip": "192.0.2.2", "ipMode": "VIP"}])
        );
        assert_eq!(with_pods_on(&["1", "2"]).as_array().unwrap().len(), 2);
        assert_eq!(with_pods_on(&[]), with_pods_on(&["1", "2"]));
    }

    #[test]
    fn the_younger_of_two_services_waits_for_the_port() {
        let older = |port| service("older", "LoadBalancer", port, &Value::Null);
        let with = |other| {
            planned([
                node("1", "True"),
                service("web", "LoadBalancer", 80, &Value::Null),
                other,
            ])
        };
        assert_eq!(with(older(80)), None);
        assert!(with(older(81)).is_some());
    }

    #[test]
    fn a_node_cannot_take_the_address_of_another_from_a_service() {
        let has = json!([{"ip": "192.0.2.1", "ipMode": "VIP"}]);
        let web = service("web", "LoadBalancer", 80, &has);
        let mut twin = node("1", "True");
        twin["metadata"]["name"] = "twin".into();
        twin["status"]["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": 80}});

        assert_eq!(
            planned([node("1", "True"), twin.clone(), web.clone()]),
            None
        );
        assert_eq!(planned([twin, web]), Some(Value::Null));
    }

    #[test]
    fn the_owner_of_a_port_keeps_it() {
        let (none, has) = (Value::Null, json!([{"ip": "192.0.2.1", "ipMode": "VIP"}]));
        let with = |mut object: Value, pointer: &str, field: &str, value: Value| {
            object.pointer_mut(pointer).unwrap()[field] = value;
            object
        };
        let proxy = json!({"kontiki/ingress-sockets": "192.0.2.1:80"});
        let agent = json!({"kubeletEndpoint": {"Port": 80}});
        let servers = json!({"namespace": "default", "name": "kubernetes"});
        let container = json!({"name": "c", "ports": [{"containerPort": 1, "hostPort": 80}]});
        let pod = json!({"nodeName": "1", "containers": [container]});
        for owner in [
            with(node("1", "True"), "/metadata", "annotations", proxy.clone()),
            with(
                with(node("1", "True"), "/metadata", "annotations", proxy),
                "/metadata",
                "name",
                json!("twin"),
            ),
            with(node("1", "True"), "/status", "daemonEndpoints", agent),
            json!({"kind": "Endpoints", "metadata": servers, "subsets": [{"ports": [{"port": 80}]}]}),
            json!({"kind": "Pod", "metadata": {"namespace": "b", "name": "p"}, "spec": pod}),
            service("younger", "LoadBalancer", 80, &has),
            with(
                service("younger", "ClusterIP", 80, &none),
                "/spec",
                "externalIPs",
                json!(["192.0.2.1"]),
            ),
            with(
                service("younger", "NodePort", 1, &none),
                "/spec/ports/0",
                "nodePort",
                json!(80),
            ),
        ] {
            let node = (owner["metadata"]["name"] != "1").then(|| node("1", "True"));
            let objects = |port| {
                node.clone()
                    .into_iter()
                    .chain([owner.clone(), service("web", "LoadBalancer", port, &none)])
            };
            assert_eq!(
                (planned(objects(80)), planned(objects(81))),
                (None, Some(has.clone())),
                "{owner}"
            );
        }

        assert_eq!(
            planned([node("1", "False"), service("web", "LoadBalancer", 80, &has)]),
            None,
            "without ready nodes"
        );
    }

    #[test]
    fn the_host_port_of_an_ordinary_init_container_keeps_no_service_away() {
        let init = json!({"name": "i", "ports": [{"containerPort": 1, "hostPort": 80}]});
        let spec = json!({"nodeName": "1", "containers": [], "initContainers": [init]});
        let pod = json!({"kind": "Pod", "metadata": {"namespace": "b", "name": "p"}, "spec": spec});
        let web = service("web", "LoadBalancer", 80, &Value::Null);

        let ingress = planned([node("1", "True"), pod, web]);

        assert_eq!(ingress, Some(json!([{"ip": "192.0.2.1", "ipMode": "VIP"}])));
    }

    #[test]
    fn a_service_of_the_same_second_does_not_take_an_address_that_is_being_written() {
        let at = |name, version: &str| {
            let mut service = service(name, "LoadBalancer", 80, &Value::Null);
            service["metadata"]["resourceVersion"] = version.into();
            service
        };
        let address_of_z = |cluster: Cluster| {
            let service = cluster.services.get(&Key::new("a", "z")).unwrap();
            pool::address(&[Network::ipv4([192, 0, 2, 8], 31)], &cluster, service).unwrap()
        };
        let alone = address_of_z(Cluster::default().with([at("z", "9")]));

        assert_eq!(
            address_of_z(Cluster::default().with([at("z", "9"), at("a", "10")])),
            alone
        );
    }

    #[test]
    fn a_pool_gives_each_address_to_one_service() {
        let balanced = |name, has: &str, wants: &str| {
            let mut service = service(name, "LoadBalancer", 80, &json!([{"ip": has}]));
            service["spec"]["loadBalancerIP"] = wants.into();
            service
        };
        let (first, second) = ("192.0.2.8", "192.0.2.9");
        for (services, expected) in [
            ([("", ""), ("", ""), ("", "")], [first, second, ""]),
            (
                [("", ""), ("", first), ("", "192.0.2.7")],
                [second, first, ""],
            ),
            ([("", first), (first, ""), (first, "")], ["", first, second]),
            (
                [(first, second), ("192.0.2.1", ""), ("", second)],
                [second, first, ""],
            ),
        ] {
            let objects = ["a", "b", "c"]
                .into_iter()
                .zip(services)
                .map(|(name, (has, wants))| balanced(name, has, wants));
            let (cluster, pool) = (
                Cluster::default().with(objects),
                [Network::ipv4([192, 0, 2, 8], 31)],
            );
            let addresses = cluster
                .services
                .iter()
                .map(|service| pool::address(&pool, &cluster, service));
            let addresses = Vec::from_iter(
                addresses.map(|address| address.map(|ip| ip.to_string()).unwrap_or_default()),
            );
            assert_eq!(addresses, expected, "{services:?}");
        }
    }
}
