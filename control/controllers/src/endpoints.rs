//! The endpoints controller: publishes the pod addresses behind Services with a selector.
//!
//! It ignores Services without a selector, such as `default/kubernetes`, whose Endpoints are
//! managed elsewhere.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{
    EndpointAddress, EndpointPort, EndpointSubset, Pod, Service, ServicePort,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_rules::containers::long_running;
use kontiki_rules::keywords::{Keyword, ServiceType};
use serde_json::{Value, json};

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, Plan};
use super::{limits, pods};

const NAME: &str = "endpoint-controller";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const HEADLESS: &str = "service.kubernetes.io/headless";

#[derive(Debug, Default)]
pub(crate) struct ServiceEndpoints;

impl Controller for ServiceEndpoints {
    fn name(&self) -> &'static str {
        NAME
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Service(change) => keys.push(change.object().key()),
            Changed::Endpoints(change) => keys.push(change.object().key()),
            Changed::Pod(change) => change
                .old
                .iter()
                .chain(&change.new)
                .for_each(|pod| services_of(cluster, pod, keys)),
            _ => {}
        }
    }

    fn can_wait(&self, changed: &Changed) -> bool {
        !matches!(changed, Changed::Service(_))
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let Some(service) = cluster.services.get(key) else {
            return remove(cluster, key);
        };
        if selector(service).is_none() {
            return Plan::nothing();
        }

        let (subsets, is_over) = subsets(cluster, service);
        let annotations = json!({OVER_CAPACITY: is_over.then_some("truncated")});
        let labels = labels(service);

        match cluster.endpoints.get(key) {
            None if service.is_terminating() => Plan::nothing(),
            None => {
                let mut metadata =
                    json!({"name": key.name, "namespace": key.namespace, "labels": labels});
                if is_over {
                    metadata["annotations"] = annotations;
                }
                let object = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": subsets});
                let resource = Resource::ENDPOINTS;
                Plan::one(Action::Create {
                    resource,
                    namespace: key.namespace.clone(),
                    object,
                })
            }
            Some(old)
                if old.subsets.as_deref().unwrap_or_default() != subsets
                    || old.metadata.labels.as_ref() != Some(&labels)
                    || old.annotation(OVER_CAPACITY).is_some() != is_over =>
            {
                // A merge patch removes a label only if it is null. The wanted labels override
                // these.
                let stale = old
                    .metadata
                    .labels
                    .iter()
                    .flatten()
                    .map(|(key, _)| (key, None));
                let labels: BTreeMap<_, _> = stale
                    .chain(labels.iter().map(|(key, value)| (key, Some(value))))
                    .collect();

                let subsets = if subsets.is_empty() {
                    Value::Null
                } else {
                    json!(subsets)
                };
                let patch = json!({"metadata": {"labels": labels, "annotations": annotations}, "subsets": subsets});
                Plan::one(object::patch(
                    &Resource::ENDPOINTS,
                    old.as_ref(),
                    None,
                    patch,
                ))
            }
            Some(_) => Plan::nothing(),
        }
    }
}

fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if service
        .spec
        .as_ref()
        .is_some_and(|spec| spec.cluster_ip.as_deref() == Some("None"))
    {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    labels.insert(MANAGED_BY.to_owned(), NAME.to_owned());
    labels
}

/// The Services that may list the pod. None does before it has an address.
pub(super) fn services_of(cluster: &Cluster, pod: &Pod, keys: &mut Vec<Key>) {
    if pod
        .status
        .as_ref()
        .is_some_and(|status| status.pod_ip.is_some() || status.pod_ips.is_some())
    {
        keys.extend(cluster.services.selecting(pod).map(|service| service.key()));
    }
}

/// The labels of the pods behind a Service, unless somebody else manages its endpoints.
pub(super) fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    let spec = service.spec.as_ref()?;
    let is_alias = ServiceType::ExternalName.is(&spec.type_);
    spec.selector
        .as_ref()
        .filter(|s| !s.is_empty() && !is_alias)
}

/// Deletes Endpoints whose Service is gone, unless somebody else created them: they may be a lock,
/// as Patroni's are.
fn remove(cluster: &Cluster, key: &Key) -> Plan {
    let ours = cluster
        .endpoints
        .get(key)
        .filter(|endpoints| endpoints.label(MANAGED_BY) == Some(NAME));
    let Some(endpoints) = ours else {
        return Plan::nothing();
    };

    let target = object::target(&Resource::ENDPOINTS, endpoints.as_ref());
    // The cache may not have the Service yet.
    let mut plan = Plan::one(Action::RequireAbsent {
        target: kontiki_informers::resource::Target {
            resource: Resource::SERVICE,
            key: key.clone(),
        },
        uid: String::new(),
    });
    plan.then([Action::delete(target, endpoints.uid().to_owned()).into()]);
    plan
}

/// A port of a Service, with the number that it has at an endpoint.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port {
    pub name: Option<String>,
    pub number: i32,
    pub protocol: String,
}

/// The addresses that have the same ports.
#[derive(Default)]
struct Addresses {
    ready: Vec<EndpointAddress>,
    not_ready: Vec<EndpointAddress>,
}

/// The subsets, and whether addresses were left out.
fn subsets(cluster: &Cluster, service: &Service) -> (Vec<EndpointSubset>, bool) {
    let Some(selector) = selector(service) else {
        return (Vec::new(), false);
    };

    let spec = service.spec.clone().unwrap_or_default();
    let declared = spec.ports.as_deref().unwrap_or_default();
    let publishes_all = spec.publish_not_ready_addresses == Some(true);

    // If some have to be left out, then first those that serve nothing.
    let mut selected = cluster.pods.labelled(service.namespace(), selector);
    selected.sort_by_key(|pod| !pods::is_ready(pod));

    let mut groups: BTreeMap<Vec<Port>, Addresses> = BTreeMap::new();
    let mut count = 0;
    for pod in selected {
        if pods::is_finished(pod) || (pod.is_terminating() && !publishes_all) {
            continue;
        }
        let Some(address) = address(pod, service) else {
            continue;
        };

        let ports = resolve(declared, pod);
        if ports.is_empty() && !declared.is_empty() {
            continue;
        }

        if count == limits::ENDPOINTS_MAX {
            return (finish(groups, declared), true);
        }
        count += 1;

        let Addresses { ready, not_ready } = groups.entry(ports).or_default();
        if pods::is_ready(pod) || publishes_all {
            ready.push(address);
        } else {
            not_ready.push(address);
        }
    }
    (finish(groups, declared), false)
}

fn finish(groups: BTreeMap<Vec<Port>, Addresses>, declared: &[ServicePort]) -> Vec<EndpointSubset> {
    let app_protocols: BTreeMap<_, _> = declared
        .iter()
        .filter_map(|port| Some((&port.name, port.app_protocol.clone()?)))
        .collect();
    let some = |mut addresses: Vec<EndpointAddress>| {
        addresses.sort_by(|a, b| a.ip.cmp(&b.ip));
        (!addresses.is_empty()).then_some(addresses)
    };

    groups
        .into_iter()
        .map(|(ports, Addresses { ready, not_ready })| {
            let ports: Vec<EndpointPort> = ports
                .into_iter()
                .map(|port| EndpointPort {
                    app_protocol: app_protocols.get(&port.name).cloned(),
                    name: port.name,
                    port: port.number,
                    protocol: Some(port.protocol),
                })
                .collect();
            EndpointSubset {
                addresses: some(ready),
                not_ready_addresses: some(not_ready),
                ports: (!ports.is_empty()).then_some(ports),
            }
        })
        .collect()
}

fn address(pod: &Pod, service: &Service) -> Option<EndpointAddress> {
    // Only EndpointSlices have both families.
    let primary = service
        .spec
        .as_ref()?
        .ip_families
        .iter()
        .flatten()
        .next()
        .map_or("IPv4", String::as_str);
    let (_, ip) = addresses(pod)
        .into_iter()
        .find(|(family, _)| family == primary)?;

    let spec = pod.spec.as_ref()?;
    let is_subdomain = spec.subdomain.as_deref() == Some(service.name());
    let mut target_ref = object::reference(&Resource::POD, pod);
    // Both would change without a change of the address.
    target_ref.resource_version = None;
    target_ref.api_version = None;

    Some(EndpointAddress {
        ip,
        hostname: is_subdomain.then(|| spec.hostname.clone()).flatten(),
        node_name: pods::node_name(pod).map(str::to_owned),
        target_ref: Some(target_ref),
    })
}

/// Looks up named target ports in the pod, and leaves out those that it lacks.
pub(super) fn resolve(ports: &[ServicePort], pod: &Pod) -> Vec<Port> {
    let mut named = HashMap::new();
    for port in long_running(pod).flat_map(|container| container.ports.iter().flatten()) {
        named
            .entry((
                port.name.as_deref(),
                port.protocol.as_deref().unwrap_or("TCP"),
            ))
            .or_insert(port.container_port);
    }

    let resolve = |port: &ServicePort| {
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let number = match &port.target_port {
            None | Some(IntOrString::Int(0)) => port.port,
            Some(IntOrString::Int(number)) => *number,
            Some(IntOrString::String(name)) => *named.get(&(Some(name.as_str()), protocol))?,
        };
        Some(Port {
            name: port.name.clone(),
            number,
            protocol: protocol.to_owned(),
        })
    };
    ports.iter().filter_map(resolve).collect()
}

/// Address families and addresses of a pod.
pub(crate) fn addresses(pod: &Pod) -> Vec<(String, String)> {
    let Some(status) = &pod.status else {
        return Vec::new();
    };
    let mut addresses: Vec<&String> = status.pod_ips.iter().flatten().map(|ip| &ip.ip).collect();
    if addresses.is_empty() {
        addresses.extend(&status.pod_ip);
    }
    addresses
        .into_iter()
        .filter_map(|address| Some((family(address)?, address.clone())))
        .collect()
}

pub(crate) fn family(address: &str) -> Option<String> {
    let is_ipv4 = address.parse::<IpAddr>().ok()?.is_ipv4();
    Some(if is_ipv4 { "IPv4" } else { "IPv6" }.to_owned())
}

#[cfg(test)]
mod tests;
