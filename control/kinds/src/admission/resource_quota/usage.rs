//! What an object uses, by the resource names of quotas.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_rules::keywords::{Keyword, PodPhase, ServiceType};
use kontiki_rules::quantity::{Format, Quantity};
use kontiki_schema::status::qualified_resource;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use super::devices;
use crate::catalog::core::persistent_volume::class_name;
use crate::catalog::pod_resources::{Amounts, Requirement, amounts, of_running_pod};

/// Kinds that quotas can name without `count/`.
const COUNTED: [&str; 4] = [
    "configmaps",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
];
const COMPUTE: [&str; 9] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
/// Containers must say how much of these they need, if a quota limits them.
const MANDATORY: [&str; 6] = [
    "cpu",
    "memory",
    "requests.cpu",
    "requests.memory",
    "limits.cpu",
    "limits.memory",
];
const BY_CLASS: &str = ".storageclass.storage.k8s.io/";

/// Whether objects of the kind can use the resource.
pub(super) fn concerns(name: &str, group: &str, resource: &str) -> bool {
    if name.strip_prefix("count/") == Some(&qualified_resource(group, resource)) {
        return true;
    }

    match (group, resource) {
        ("", "pods") => {
            // Extended resources cannot be overcommitted, so quotas know only their requests.
            let extended = name
                .strip_prefix("requests.")
                .is_some_and(|name| name.contains('/'));
            let is_huge = name.starts_with("hugepages-") || name.starts_with("requests.hugepages-");
            name == "pods"
                || COMPUTE.contains(&name)
                || is_huge
                || (extended && !name.contains(BY_CLASS))
        }
        ("", "persistentvolumeclaims") => {
            let name = name.split_once(BY_CLASS).map_or(name, |(_, name)| name);
            matches!(name, "persistentvolumeclaims" | "requests.storage")
        }
        ("", "services") => matches!(
            name,
            "services" | "services.nodeports" | "services.loadbalancers"
        ),
        devices::CLAIMS => devices::concerns(name),
        ("", _) => COUNTED.contains(&resource) && name == resource,
        _ => false,
    }
}

/// What one object uses.
pub(crate) fn of_object(group: &str, resource: &str, object: &Value) -> Amounts {
    let mut usage = Amounts::from([(
        format!("count/{}", qualified_resource(group, resource)),
        count(1),
    )]);
    match (group, resource) {
        ("", "pods") => {
            // A finished pod counts only as an object.
            let pod = core_v1::Pod::of(object);
            if !PodPhase::parse(pod.status().phase()).is_some_and(PodPhase::is_terminal) {
                let requests = of_running_pod(pod, Requirement::Requests);
                let limits = of_running_pod(pod, Requirement::Limits);
                usage.extend(compute(&requests, &limits));
            }
        }
        ("", "persistentvolumeclaims") => {
            usage.extend(storage(core_v1::PersistentVolumeClaim::of(object)))
        }
        ("", "services") => usage.extend(ports(core_v1::Service::of(object))),
        devices::CLAIMS => usage.extend(devices::of_claim(object)),
        ("", _) if COUNTED.contains(&resource) => {
            usage.insert(resource.to_owned(), count(1));
        }
        _ => {}
    }
    usage
}

pub(super) fn count(number: usize) -> Quantity {
    Quantity {
        nanos: i128::try_from(number)
            .unwrap_or(i128::MAX)
            .saturating_mul(1_000_000_000),
        format: Format::DecimalSi,
    }
}

fn compute(requests: &Amounts, limits: &Amounts) -> Amounts {
    let mut usage = Amounts::from([("pods".to_owned(), count(1))]);
    for (name, amount) in requests {
        let is_basic = matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage")
            || name.starts_with("hugepages-");
        if is_basic {
            usage.insert(name.clone(), *amount);
        }
        if is_basic || name.contains('/') {
            usage.insert(format!("requests.{name}"), *amount);
        }
    }

    let limits = limits
        .iter()
        .filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage"));
    usage.extend(limits.map(|(name, amount)| (format!("limits.{name}"), *amount)));
    usage
}

fn storage(claim: core_v1::PersistentVolumeClaim<'_>) -> Amounts {
    let mut usage = Amounts::from([("persistentvolumeclaims".to_owned(), count(1))]);
    if let Some(size) = amounts(claim.spec().resources().requests()).get("storage") {
        usage.insert("requests.storage".to_owned(), *size);
    }

    let class = claim.spec().storage_class_name().unwrap_or_default();
    let class = class_name(claim.metadata(), class);
    if !class.is_empty() {
        let by_class: Amounts = usage
            .iter()
            .map(|(name, amount)| (format!("{class}{BY_CLASS}{name}"), *amount))
            .collect();
        usage.extend(by_class);
    }
    usage
}

fn ports(service: core_v1::Service<'_>) -> Amounts {
    let kind = ServiceType::parse(service.spec().type_());
    let ports = service.spec().ports();
    let chosen = ports.iter().filter(|port| port.node_port() != 0).count();
    let allocates = service.spec().allocate_load_balancer_node_ports() != Some(false);
    let node_ports = match kind {
        Some(ServiceType::NodePort) => ports.len(),
        Some(ServiceType::LoadBalancer) if allocates => ports.len(),
        Some(ServiceType::LoadBalancer) => chosen,
        Some(ServiceType::ClusterIp | ServiceType::ExternalName) | None => 0,
    };

    Amounts::from([
        ("services".to_owned(), count(1)),
        ("services.nodeports".to_owned(), count(node_ports)),
        (
            "services.loadbalancers".to_owned(),
            count(usize::from(kind == Some(ServiceType::LoadBalancer))),
        ),
    ])
}

/// Which limited resources the containers of a pod do not specify, if any.
pub(super) fn unspecified(spec: core_v1::PodSpec<'_>, limited: &Amounts) -> Option<String> {
    // What the pod declares as a whole stands in for the same resource of its containers.
    let own = spec.resources();
    let declared = compute(&amounts(own.requests()), &amounts(own.limits()));

    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for container in spec.containers().iter().chain(spec.init_containers()) {
        let resources = container.resources();
        let specified = compute(&amounts(resources.requests()), &amounts(resources.limits()));
        let mandatory = limited
            .keys()
            .map(String::as_str)
            .filter(|name| MANDATORY.contains(name) && !declared.contains_key(*name));
        for name in mandatory.filter(|name| !specified.contains_key(*name)) {
            missing.entry(name).or_default().insert(container.name());
        }
    }

    let describe = |(name, containers): (&str, BTreeSet<&str>)| {
        format!(
            "{name} for: {}",
            containers.into_iter().collect::<Vec<_>>().join(",")
        )
    };
    let missing: Vec<String> = missing.into_iter().map(describe).collect();
    (!missing.is_empty()).then(|| format!("must specify {}", missing.join("; ")))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_claim_is_charged_to_the_class_in_its_annotation() {
        let claim = crate::catalog::testing::object(
            "metadata: {annotations: {volume.beta.kubernetes.io/storage-class: gold}}",
        );
        let usage = super::of_object("", "persistentvolumeclaims", &claim);
        assert!(usage.contains_key("gold.storageclass.storage.k8s.io/persistentvolumeclaims"));
    }

    #[test]
    fn a_pod_is_charged_for_its_overhead() {
        let pod = crate::catalog::testing::object(
            "spec: {overhead: {cpu: 1, memory: 1}, containers: [{resources: {limits: {cpu: 2}}}]}",
        );
        let usage = super::of_object("", "pods", &pod);
        assert_eq!(usage["limits.cpu"].to_string(), "3");
        assert_eq!(usage["requests.memory"].to_string(), "1");
        assert!(!usage.contains_key("limits.memory"));
    }
}
