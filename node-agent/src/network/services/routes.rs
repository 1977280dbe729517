//! Where the connections to one Service go, by the rules of kube-proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kontiki_rules::network::{Family, Network};

use super::{Backend, Frontend, Origin, Protocol, ServiceName, load_balancer};

const AFFINITY_DEFAULT_S: i32 = 10_800;

/// What the rules depend on besides the Service.
#[derive(Debug, Clone, Default)]
pub struct NodeView {
    pub name: String,
    pub zone: Option<String>,
    /// This node's DNS server, over UDP and TCP.
    pub dns: Option<(Backend, Backend)>,
    pub gateways: GatewayPorts,
}

/// Where the proxy of this node listens for the ports of Services that belong to Gateways.
pub type GatewayPorts = BTreeMap<(ServiceName, u16), Backend>;

/// Whose address a [`Frontend`] has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Owner {
    /// The Service alone, so its other ports are refused.
    Service,
    /// A node, whose programs have ports as well.
    Node,
    #[default]
    Others,
}

/// Where the connections to a [`Frontend`] go.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Route {
    pub owner: Owner,
    /// Without any, connections are refused.
    pub backends: BTreeSet<Backend>,
    /// Those on this node.
    pub local: BTreeSet<Backend>,
    /// Endpoints exist, but not on this node, where the traffic policy wants them.
    pub is_excluded: bool,
    pub affinity_s: Option<u32>,
    pub hides_client: bool,
    /// The clients that may connect; `None` for all.
    pub sources: Option<BTreeSet<Network>>,
}

/// The routes of a Service. Headless Services and those of type `ExternalName` have none.
#[must_use]
pub fn routes<'a>(
    name: &ServiceName,
    service: &Service,
    slices: impl Iterator<Item = &'a EndpointSlice> + Clone,
    node: &NodeView,
) -> BTreeMap<Frontend, Route> {
    let Some(spec) = &service.spec else { return BTreeMap::new() };
    let mut out = BTreeMap::new();
    let cluster_ips = spec.cluster_ip.iter().chain(spec.cluster_ips.iter().flatten().skip(1));
    let cluster_ips = cluster_ips.filter_map(|address| address.parse::<IpAddr>().ok());
    for (cluster_ip, port) in cluster_ips.flat_map(|ip| spec.ports.iter().flatten().map(move |port| (ip, port))) {
        let family = Family::of(cluster_ip);
        let protocol = Protocol::parse(port.protocol.as_deref());
        let Ok(number) = u16::try_from(port.port) else { continue };
        let endpoints = match (node.dns, node.gateways.get(&(name.clone(), number))) {
            (_, Some(proxy)) if family == Family::V4 && protocol == Protocol::Tcp => Endpoints::own(Some(*proxy)),
            (Some(dns), _) if family == Family::V4 && is_cluster_dns(name, spec) => own_dns(dns, protocol, port.port),
            _ => Endpoints::of(name, port, family, slices.clone(), node).nearest(spec),
        };
        let frontend = |origin, address, port| Frontend { origin, address, protocol, port };
        let affinity_s = affinity_s(spec);
        let of_cluster = |is_local| Route { affinity_s, ..endpoints.route(is_local) };
        let is_local = spec.internal_traffic_policy.as_deref() == Some("Local");
        let inside = Route { owner: Owner::Service, ..of_cluster(is_local) };
        out.insert(frontend(Origin::Inside, cluster_ip, number), inside);
        let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
        let node_port = port.node_port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0);
        let external = external_addresses(service, spec).into_iter().filter(|(ip, _)| Family::of(*ip) == family);
        let addresses = external.map(|(address, owner)| (address, number, owner));
        for (address, port, owner) in addresses.chain(node_port.map(|port| (family.unspecified(), port, Owner::Others)))
        {
            let sources = load_balancer::sources(service, address);
            // Clients in the cluster reach all endpoints, whatever the policy for others is.
            out.insert(
                frontend(Origin::Inside, address, port),
                Route { owner, sources: sources.clone(), ..of_cluster(false) },
            );
            let outside = Route { owner, sources, hides_client: !is_local, ..of_cluster(is_local) };
            out.insert(frontend(Origin::Outside, address, port), outside);
        }
    }
    out
}

/// Where the Ingress proxy connects to for a port of a Service.
pub fn ready_backends<'a>(
    name: &ServiceName,
    port: &ServicePort,
    slices: impl Iterator<Item = &'a EndpointSlice> + Clone,
) -> BTreeSet<Backend> {
    let of = |family| Endpoints::of(name, port, family, slices.clone(), &NodeView::default()).all;
    Family::BOTH.into_iter().map(of).find(|backends| !backends.is_empty()).unwrap_or_default()
}

/// Whether the Service keeps clients at their endpoint.
#[must_use]
pub fn uses_affinity(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| affinity_s(spec).is_some())
}

fn external_addresses(service: &Service, spec: &ServiceSpec) -> BTreeMap<IpAddr, Owner> {
    let owner = if load_balancer::uses_node_addresses(service) { Owner::Node } else { Owner::Others };
    let external =
        spec.external_ips.iter().flatten().filter_map(|address| Some((address.parse().ok()?, Owner::Others)));
    load_balancer::addresses(service).map(|address| (address, owner)).chain(external).collect()
}

fn affinity_s(spec: &ServiceSpec) -> Option<u32> {
    (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
        let config = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
        let timeout_s = config.and_then(|client| client.timeout_seconds).unwrap_or(AFFINITY_DEFAULT_S);
        u32::try_from(timeout_s).unwrap_or(0).max(1)
    })
}

/// Whether nodes answer for this Service themselves. With a selector, it belongs to a DNS server that runs in pods.
fn is_cluster_dns(name: &ServiceName, spec: &ServiceSpec) -> bool {
    (name.namespace.as_str(), name.name.as_str()) == super::objects::CLUSTER_DNS
        && spec.selector.as_ref().is_none_or(BTreeMap::is_empty)
}

fn own_dns((udp, tcp): (Backend, Backend), protocol: Protocol, port: i32) -> Endpoints {
    const DNS_PORT: i32 = 53;
    let backend = match protocol {
        Protocol::Udp => udp,
        _ => tcp,
    };
    Endpoints::own((port == DNS_PORT).then_some(backend))
}

/// The endpoints that get connections.
#[derive(Default)]
struct Endpoints {
    all: BTreeSet<Backend>,
    in_zone: BTreeSet<Backend>,
    local: BTreeSet<Backend>,
}

impl Endpoints {
    /// A server in the agent itself.
    fn own(backend: Option<Backend>) -> Self {
        Self { all: BTreeSet::from_iter(backend), local: BTreeSet::from_iter(backend), ..Self::default() }
    }

    fn of<'a>(
        name: &ServiceName,
        port: &ServicePort,
        family: Family,
        slices: impl Iterator<Item = &'a EndpointSlice>,
        node: &NodeView,
    ) -> Self {
        let (mut ready, mut ending) = (Self::default(), Self::default());
        let protocol = Protocol::parse(port.protocol.as_deref());
        let wanted = port.name.as_deref().unwrap_or_default();
        for slice in slices.filter(|slice| slice.address_type == family.name()) {
            let same = slice.ports.iter().flatten().find(|port| {
                port.name.as_deref().unwrap_or_default() == wanted
                    && Protocol::parse(port.protocol.as_deref()) == protocol
            });
            let Some(port) = same.and_then(|port| u16::try_from(port.port?).ok()) else { continue };
            for endpoint in slice.endpoints.iter().flatten() {
                let backend =
                    address(endpoint).filter(|address| Family::of(*address) == family && is_allowed(name, *address));
                let Some(backend) = backend.map(|address| Backend { address, port }) else { continue };
                let group = match State::of(endpoint) {
                    State::Ready => &mut ready,
                    State::Ending => &mut ending,
                    State::Unready => continue,
                };
                group.all.insert(backend);
                if node.zone.is_some() && endpoint.zone == node.zone {
                    group.in_zone.insert(backend);
                }
                if endpoint.node_name.as_ref() == Some(&node.name) {
                    group.local.insert(backend);
                }
            }
        }
        // While all endpoints end, those that still serve are better than none.
        let local = if ready.local.is_empty() { ending.local } else { ready.local };
        let all = if ready.all.is_empty() { ending.all } else { ready.all };
        Self { all, in_zone: ready.in_zone, local }
    }

    /// Applies `trafficDistribution`. Endpoints further away are used when there are no near ones.
    fn nearest(self, spec: &ServiceSpec) -> Self {
        let preferred = match spec.traffic_distribution.as_deref() {
            Some("PreferSameNode") => vec![&self.local, &self.in_zone],
            Some("PreferSameZone" | "PreferClose") => vec![&self.in_zone],
            _ => Vec::new(),
        };
        match preferred.into_iter().map(|near| near & &self.all).find(|near| !near.is_empty()) {
            Some(all) => Self { all, ..self },
            None => self,
        }
    }

    fn route(&self, is_local: bool) -> Route {
        let backends = if is_local { &self.local } else { &self.all };
        Route {
            backends: backends.clone(),
            local: self.local.intersection(backends).copied().collect(),
            is_excluded: backends.is_empty() && !self.all.is_empty(),
            ..Route::default()
        }
    }
}

/// The addresses of an endpoint are interchangeable, so clients use the first one.
fn address(endpoint: &Endpoint) -> Option<IpAddr> {
    endpoint.addresses.first()?.parse().ok()
}

/// Only the API server may be at an address that other programs rely on to be private.
fn is_allowed(name: &ServiceName, address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4_mapped().is_some(),
    };
    let is_private = address.is_loopback() || is_link_local || address.is_unspecified();
    !is_private || (name.namespace == "default" && name.name == "kubernetes")
}

enum State {
    Ready,
    /// Terminates, but serves until then.
    Ending,
    Unready,
}

impl State {
    fn of(endpoint: &Endpoint) -> Self {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        let is_ready = conditions.ready.unwrap_or(true);
        match (is_ready, conditions.serving.unwrap_or(is_ready), conditions.terminating.unwrap_or(false)) {
            (true, ..) => Self::Ready,
            (false, true, true) => Self::Ending,
            _ => Self::Unready,
        }
    }
}

#[cfg(test)]
mod tests;
