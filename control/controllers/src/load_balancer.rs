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
use kontiki_rules::owners::Owners;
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

        let warning = outcome.is_err();
        let (reason, message) = match outcome {
            Err(why) => ("SyncLoadBalancerFailed", why),
            Ok(_) if !wanted.is_empty() && ingress(service).is_empty() => {
                ("EnsuredLoadBalancer", "Ensured load balancer".to_owned())
            }
            Ok(_) => return plan,
        };

        let about = object::reference(&Resource::SERVICE, service.as_ref());
        let component = self.name();
        plan.then([Step::from(EventRecord {
            about,
            component,
            warning,
            reason,
            message,
        })]);
        plan
    }
}

impl LoadBalancers {
    /// The addresses that a Service should have, or why it has to wait.
    fn addresses(&self, cluster: &Cluster, service: &Service) -> Result<BTreeSet<String>, String> {
        if !is_ours(service) {
            return Ok(BTreeSet::new());
        }
        if service.spec.iter().any(|spec| {
            spec.ip_families
                .as_ref()
                .is_some_and(|families| *families == ["IPv6"])
        }) {
            return Err(
                "load balancers have IPv4 addresses, but spec.ipFamilies lacks IPv4".into(),
            );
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

fn owners(node: &Node) -> Owners {
    Owners::of(kontiki_rules::kubelet::runtime(node), |key| {
        node.annotation(key)
    })
}

/// The nodes that take part.
fn nodes(cluster: &Cluster) -> impl Iterator<Item = &Arc<Node>> {
    cluster
        .nodes
        .iter()
        .filter(move |node| is_ready(node) && node.label(EXCLUDED).is_none())
}

#[cfg(test)]
mod tests;
