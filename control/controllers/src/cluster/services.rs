//! Reads which ports of nodes Services and pods take.

use k8s_openapi::api::core::v1::{Pod, Service};
use kontiki_rules::containers;
use kontiki_rules::keywords::{Keyword, ServiceType};

pub(crate) fn is_ours(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.is_some_and(|spec| {
        ServiceType::LoadBalancer.is(&spec.type_) && spec.load_balancer_class.is_none()
    })
}

/// Whether the Service may have ports on the addresses of nodes.
pub(crate) fn is_external(service: &Service) -> bool {
    let mut ports = service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten());
    is_ours(service)
        || service.spec.iter().any(|spec| spec.external_ips.is_some())
        || ports.any(|port| port.node_port.is_some())
}

pub(crate) fn has_host_ports(pod: &Pod) -> bool {
    host_ports(pod).next().is_some()
}

pub(crate) fn host_ports(pod: &Pod) -> impl Iterator<Item = (i32, &str)> {
    containers::host_ports(pod).filter_map(|port| Some((port.host_port?, protocol(&port.protocol))))
}

pub(crate) fn protocol(name: &Option<String>) -> &str {
    name.as_deref().unwrap_or("TCP")
}

/// The label of an EndpointSlice with the name of its Service.
pub(crate) const SERVICE_NAME: &str = "kubernetes.io/service-name";
