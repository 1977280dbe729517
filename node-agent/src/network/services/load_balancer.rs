//! What a node does for a Service of type `LoadBalancer`, besides routing it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use kontiki_rules::load_balancer::{ANNOUNCED, announced_by};
use kontiki_rules::network::{Family, Network};

use super::objects::Entry;

const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// The addresses of the load balancer that packets still have when they reach a node.
pub(crate) fn addresses(service: &Service) -> impl Iterator<Item = IpAddr> {
    let points = service
        .status
        .iter()
        .filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref())
        .flatten();
    points
        .filter(|point| point.ip_mode.as_deref() != Some("Proxy"))
        .filter_map(|point| point.ip.as_ref()?.parse().ok())
}

/// Whether the cluster's own controller has given the Service the addresses of nodes.
pub(crate) fn uses_node_addresses(service: &Service) -> bool {
    service
        .spec
        .iter()
        .all(|spec| spec.load_balancer_class.is_none())
        && announcement(service).is_none()
}

/// The `externalIPs`, and the address from the pool.
pub(crate) fn own_addresses(service: &Service) -> BTreeSet<IpAddr> {
    let chosen = service.spec.iter().flat_map(|spec| &spec.external_ips);
    let chosen = chosen.flatten().filter_map(|text| text.parse().ok());
    let pooled = addresses(service).filter(|_| announcement(service).is_some());
    chosen.chain(pooled).collect()
}

/// The address for which the node answers ARP.
pub(crate) fn announced(service: &Service, node: &str) -> Option<IpAddr> {
    announcement(service)
        .filter(|message| *message == announced_by(node))
        .and(addresses(service).find(IpAddr::is_ipv4))
}

fn announcement(service: &Service) -> Option<&str> {
    let conditions = service.status.as_ref()?.conditions.as_ref()?;
    Some(
        &conditions
            .iter()
            .find(|condition| condition.type_ == ANNOUNCED)?
            .message,
    )
}

/// The clients that may connect to the load balancer's addresses of a family; `None` for all.
pub(crate) fn sources(service: &Service, family: Family) -> Option<BTreeSet<Network>> {
    let ranges = source_ranges(service);
    let networks = ranges
        .iter()
        .filter_map(|range| Network::parse(range.trim()));
    let networks = networks.filter(|network| network.family() == family);
    (!ranges.is_empty()).then(|| networks.collect())
}

/// As in Kubernetes, the annotation counts only if the field is empty.
pub(crate) fn source_ranges(service: &Service) -> Vec<&str> {
    let field = service
        .spec
        .iter()
        .flat_map(|spec| &spec.load_balancer_source_ranges);
    let field: Vec<&str> = field.flatten().map(String::as_str).collect();

    let annotations = service.metadata.annotations.as_ref();
    match annotations.and_then(|all| all.get(SOURCE_RANGES_ANNOTATION)) {
        Some(list) if field.is_empty() && !list.trim().is_empty() => list.split(',').collect(),
        Some(_) | None => field,
    }
}

/// The `healthCheckNodePort`, and the number of ready endpoints on the node.
pub(crate) fn health(entry: &Entry, node: &str) -> Option<(u16, usize)> {
    let port = entry
        .service
        .as_ref()?
        .spec
        .as_ref()?
        .health_check_node_port
        .filter(|port| *port != 0)?;

    let count = |family: Family| {
        let slices = entry
            .slices()
            .filter(|slice| slice.address_type == family.name());
        let endpoints = slices.flat_map(|slice| slice.endpoints.iter().flatten());
        let local = endpoints.filter(|endpoint| endpoint.node_name.as_deref() == Some(node));
        local
            .filter(|endpoint| {
                endpoint
                    .conditions
                    .iter()
                    .all(|state| state.ready != Some(false))
            })
            .count()
    };
    // A dual-stack pod has an endpoint in each family, and counts once.
    Some((
        u16::try_from(port).ok()?,
        count(Family::V4).max(count(Family::V6)),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_annotation_restricts_the_sources_unless_the_field_does() {
        let allowed = |field: &[&str], annotation: &str| {
            let service = json!({
                "metadata": {"annotations": {SOURCE_RANGES_ANNOTATION: annotation}},
                "spec": {"loadBalancerSourceRanges": field},
            });
            let networks = sources(&serde_json::from_value(service).unwrap(), Family::V4)?;
            Some(
                networks
                    .iter()
                    .map(Network::to_string)
                    .collect::<Vec<_>>()
                    .join(" "),
            )
        };

        let both = allowed(&[], " 10.0.0.0/8, 192.0.2.0/24 ");
        assert_eq!(both.unwrap(), "10.0.0.0/8 192.0.2.0/24");
        assert_eq!(
            allowed(&["10.1.0.0/16"], "0.0.0.0/0").unwrap(),
            "10.1.0.0/16"
        );
        assert_eq!(allowed(&[], "mistyped").unwrap(), "");
        assert_eq!(allowed(&[], " "), None);
    }
}
