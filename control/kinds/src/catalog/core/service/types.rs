//! What a Service's spec says in strings. Validation refuses the values that have no variant.

use kontiki_schema::typed::core_v1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ServiceType {
    ClusterIp,
    NodePort,
    LoadBalancer,
    ExternalName,
}

impl ServiceType {
    pub(super) fn of(spec: core_v1::ServiceSpec<'_>) -> Option<Self> {
        match spec.type_() {
            "ClusterIP" => Some(Self::ClusterIp),
            "NodePort" => Some(Self::NodePort),
            "LoadBalancer" => Some(Self::LoadBalancer),
            "ExternalName" => Some(Self::ExternalName),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FamilyPolicy {
    Single,
    PreferDual,
    RequireDual,
}

impl FamilyPolicy {
    pub(super) fn of(spec: core_v1::ServiceSpec<'_>) -> Option<Self> {
        match spec.ip_family_policy()? {
            "SingleStack" => Some(Self::Single),
            "PreferDualStack" => Some(Self::PreferDual),
            "RequireDualStack" => Some(Self::RequireDual),
            _ => None,
        }
    }
}

pub(super) fn is_load_balancer(spec: core_v1::ServiceSpec<'_>) -> bool {
    ServiceType::of(spec) == Some(ServiceType::LoadBalancer)
}

pub(super) fn is_external_name(spec: core_v1::ServiceSpec<'_>) -> bool {
    ServiceType::of(spec) == Some(ServiceType::ExternalName)
}

pub(super) fn is_headless(spec: core_v1::ServiceSpec<'_>) -> bool {
    spec.cluster_ip() == "None"
}

pub(super) fn is_single_stack(spec: core_v1::ServiceSpec<'_>) -> bool {
    FamilyPolicy::of(spec) == Some(FamilyPolicy::Single)
}

pub(super) fn has_health_port(spec: core_v1::ServiceSpec<'_>) -> bool {
    is_load_balancer(spec) && spec.external_traffic_policy() == "Local"
}

/// Whether node ports are given only to the ports that ask for one.
pub(super) fn declines_node_ports(spec: core_v1::ServiceSpec<'_>) -> bool {
    is_load_balancer(spec) && spec.allocate_load_balancer_node_ports() == Some(false)
}
