//! What a Service's spec says in strings. Validation refuses the values that have no variant.

use kontiki_rules::keywords;
use kontiki_rules::keywords::{Keyword, ServiceType, TrafficPolicy};
use kontiki_schema::typed::core_v1;

keywords! {
    pub(super) enum FamilyPolicy {
        PreferDual = "PreferDualStack",
        RequireDual = "RequireDualStack",
        Single = "SingleStack",
    }

    pub(super) enum TrafficDistribution {
        /// The deprecated name of `PreferSameZone`.
        Close = "PreferClose",
        SameZone = "PreferSameZone",
        SameNode = "PreferSameNode",
    }
}

impl FamilyPolicy {
    pub(super) fn of(spec: core_v1::ServiceSpec<'_>) -> Option<Self> {
        Self::parse(spec.ip_family_policy())
    }
}

pub(super) fn is_load_balancer(spec: core_v1::ServiceSpec<'_>) -> bool {
    ServiceType::LoadBalancer.is(spec.type_())
}

pub(super) fn is_external_name(spec: core_v1::ServiceSpec<'_>) -> bool {
    ServiceType::ExternalName.is(spec.type_())
}

pub(super) fn is_headless(spec: core_v1::ServiceSpec<'_>) -> bool {
    spec.cluster_ip() == "None"
}

pub(super) fn is_single_stack(spec: core_v1::ServiceSpec<'_>) -> bool {
    FamilyPolicy::of(spec) == Some(FamilyPolicy::Single)
}

pub(super) fn has_health_port(spec: core_v1::ServiceSpec<'_>) -> bool {
    is_load_balancer(spec) && TrafficPolicy::Local.is(spec.external_traffic_policy())
}

/// Whether node ports are given only to the ports that ask for one.
pub(super) fn declines_node_ports(spec: core_v1::ServiceSpec<'_>) -> bool {
    is_load_balancer(spec) && spec.allocate_load_balancer_node_ports() == Some(false)
}
