//! The Services to which the node's rules may lead a connection of the proxy.
//!
//! This errs on the side of too many: it ignores readiness, traffic policies and who owns an
//! address. So it serves to check a connection, and never to direct one.

use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::network::services::Protocol;
use crate::network::services::objects::Objects;

/// The namespace and the endpoints of each Service at `target`. `is_node` says whether node ports
/// count.
pub(super) fn services_at(
    objects: &Objects,
    target: SocketAddr,
    is_node: bool,
) -> impl Iterator<Item = (&str, Vec<SocketAddr>)> {
    let number = i32::from(target.port());

    objects.iter().filter_map(move |(name, entry)| {
        let service = entry.service.as_deref()?;
        let mut ports = service.spec.as_ref()?.ports.iter().flatten();
        let port = ports.find(|port| {
            Protocol::parse(port.protocol.as_deref()) == Protocol::Tcp
                && ((port.port == number && has_address(service, target.ip()))
                    || (is_node && port.node_port == Some(number)))
        })?;

        let all = entry.slices().flat_map(|slice| endpoints(slice, port));
        Some((name.namespace.as_str(), all.collect()))
    })
}

fn has_address(service: &Service, address: IpAddr) -> bool {
    let in_spec = service.spec.iter().flat_map(|spec| {
        let lists = spec.cluster_ips.iter().chain(&spec.external_ips);
        lists.flatten().chain(&spec.cluster_ip)
    });
    let balancers = service.status.iter().flat_map(|it| &it.load_balancer);
    let points = balancers.flat_map(|balancer| balancer.ingress.iter().flatten());

    in_spec
        .chain(points.flat_map(|point| &point.ip))
        .any(|text| text.parse() == Ok(address))
}

fn endpoints(slice: &EndpointSlice, port: &ServicePort) -> impl Iterator<Item = SocketAddr> {
    let name = port.name.as_deref().unwrap_or_default();
    let mut ports = slice.ports.iter().flatten();
    let listed = ports.find(|listed| listed.name.as_deref().unwrap_or_default() == name);
    let number = listed.and_then(|listed| u16::try_from(listed.port?).ok());

    slice
        .endpoints
        .iter()
        .flatten()
        .filter_map(move |endpoint| {
            let address = endpoint.addresses.first()?.parse().ok()?;
            Some(SocketAddr::new(address, number?))
        })
}
