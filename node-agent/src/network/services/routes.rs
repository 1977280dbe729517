//! Where the connections to one Service go, by the rules of kube-proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{Keyword, SessionAffinity, TrafficPolicy};
use kontiki_rules::network::limits::{SERVICE_FRONTENDS_MAX, SERVICE_SOURCES_MAX};
use kontiki_rules::network::{Family, Network};
use kontiki_rules::parts::{Disabled, Part};

use super::endpoints::{Endpoints, Slices, is_private};
use super::{Backend, Frontend, Origin, Protocol, ServiceName, load_balancer};
use crate::limits::{FRONTEND_CHOICES_MAX, SERVICE_CHOICES_MAX};
use crate::network::problems::Problem;

const AFFINITY_DEFAULT_S: i32 = 10_800;

/// What the rules depend on besides the Service.
#[derive(Debug, Clone, Default)]
pub struct NodeView {
    pub name: String,
    pub zone: Option<String>,
    /// This node's DNS server, over UDP and TCP.
    pub dns: Option<(Backend, Backend)>,
    pub gateways: GatewayPorts,
    /// This node's `InternalIP`.
    pub address: Option<IpAddr>,
    /// The addresses of nodes and servers.
    pub machines: BTreeSet<IpAddr>,
    pub disabled: Disabled,
}

/// Where the proxy of this node listens for the ports of Services that belong to Gateways.
pub type GatewayPorts = BTreeMap<(ServiceName, u16), Backend>;

/// Whose address a [`Frontend`] has. Of two claims to a frontend, the one that is listed first here
/// has precedence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The Service alone, so its other ports are refused.
    Service,
    /// The control plane has assigned it: a node port, or an address from the pool.
    #[default]
    Others,
    /// A node, whose programs have ports as well.
    Node,
    /// The Service's author has chosen it. It may be one of this machine's.
    Unknown,
}

/// Where the connections to a [`Frontend`] go.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Route {
    pub owner: Owner,
    /// Without any, connections are refused.
    pub backends: BTreeSet<Backend>,
    /// The backends on this node.
    pub local: BTreeSet<Backend>,
    /// Endpoints exist, but not on this node, where the traffic policy wants them.
    pub is_excluded: bool,
    pub affinity_s: Option<u32>,
    pub hides_client: bool,
    /// The clients that may connect; `None` for all.
    pub sources: Option<BTreeSet<Network>>,
    /// When the Service was created.
    pub created: Option<Timestamp>,
}

/// The routes of a Service. Headless Services and those of type `ExternalName` have none.
pub fn routes<'a>(
    name: &ServiceName,
    service: &Service,
    slices: impl Iterator<Item = &'a EndpointSlice> + Clone,
    node: &NodeView,
) -> BTreeMap<Frontend, Route> {
    plan(name, service, slices, node).0
}

/// Works like [`routes`], and says which limits the Service exceeds.
pub(crate) fn plan<'a>(
    name: &ServiceName,
    service: &Service,
    slices: impl Iterator<Item = &'a EndpointSlice> + Clone,
    node: &NodeView,
) -> (BTreeMap<Frontend, Route>, Vec<Problem>) {
    let mut out = BTreeMap::new();
    let mut problems = Vec::new();
    let Some(spec) = &service.spec else {
        return (out, problems);
    };
    let ports = spec.ports.as_deref().unwrap_or_default();
    if ports.len() > SERVICE_FRONTENDS_MAX {
        let message = format!(
            "not routed: it has {} ports, and the limit is {SERVICE_FRONTENDS_MAX}",
            ports.len()
        );
        return (out, vec![Problem::limit(message)]);
    }

    // The first of `clusterIPs` repeats `clusterIP`.
    let cluster_ips = spec
        .cluster_ip
        .iter()
        .chain(spec.cluster_ips.iter().flatten().skip(1));
    let cluster_ips: Vec<IpAddr> = cluster_ips
        .filter_map(|address| address.parse().ok())
        .collect();
    let external = external_addresses(service, spec, node, &mut problems);

    let node_ports = ports.iter().filter_map(node_port).count();
    // All but the cluster IP have one frontend for each origin.
    let frontends =
        (ports.len() + 2 * node_ports) * cluster_ips.len() + 2 * ports.len() * external.len();
    let share = (SERVICE_CHOICES_MAX / frontends.max(1)).clamp(1, FRONTEND_CHOICES_MAX);

    let mut is_subset = false;
    for cluster_ip in cluster_ips {
        let family = Family::of(cluster_ip);
        let slices = Slices::new(name, family, slices.clone(), node);
        let external: Vec<_> = external
            .iter()
            .filter(|external| Family::of(external.address) == family)
            .collect();
        for port in ports {
            let endpoints = if family == Family::V4 {
                own_endpoints(name, spec, port, node)
            } else {
                None
            };
            // No other proxy knows where the agent's own servers listen.
            if endpoints.is_none() && has_other_proxy(service, node) {
                continue;
            }
            let endpoints = endpoints.unwrap_or_else(|| slices.of(port, Some(spec), share));
            is_subset |= endpoints.is_subset;
            add_port(&mut out, service, port, (cluster_ip, &external), &endpoints);
        }
    }

    if is_subset {
        let limit = format!("ports times addresses times endpoints exceed {SERVICE_CHOICES_MAX}");
        problems.push(Problem::limit(format!(
            "each node uses only {share} endpoints for a port: {limit}"
        )));
    }
    (out, problems)
}

/// Like kube-proxy, the agent leaves a Service to the proxy that its label names.
fn has_other_proxy(service: &Service, node: &NodeView) -> bool {
    let labels = service.metadata.labels.as_ref();
    let name = labels.and_then(|labels| labels.get("service.kubernetes.io/service-proxy-name"));
    node.disabled.contains(Part::ServiceProxy) || name.is_some_and(|name| name != "kontiki")
}

/// An address of a Service besides its cluster IP.
struct External {
    address: IpAddr,
    owner: Owner,
    sources: Option<BTreeSet<Network>>,
}

fn add_port(
    out: &mut BTreeMap<Frontend, Route>,
    service: &Service,
    port: &ServicePort,
    (cluster_ip, external): (IpAddr, &[&External]),
    endpoints: &Endpoints,
) {
    let (Some(spec), Ok(number)) = (&service.spec, u16::try_from(port.port)) else {
        return;
    };

    let protocol = Protocol::parse(port.protocol.as_deref());
    let frontend = |origin, address, port| Frontend {
        origin,
        address,
        protocol,
        port,
    };
    let affinity_s = affinity_s(spec);
    let created = service
        .metadata
        .creation_timestamp
        .as_ref()
        .map(|time| time.0);
    let route = |owner, is_local| Route {
        owner,
        affinity_s,
        created,
        ..endpoints.route(is_local)
    };

    let is_local = TrafficPolicy::Local.is(&spec.internal_traffic_policy);
    out.insert(
        frontend(Origin::Inside, cluster_ip, number),
        route(Owner::Service, is_local),
    );

    let is_local = TrafficPolicy::Local.is(&spec.external_traffic_policy);
    let any = External {
        address: Family::of(cluster_ip).unspecified(),
        owner: Owner::Others,
        sources: None,
    };
    let addresses = external.iter().map(|external| (*external, number));
    for (
        External {
            address,
            owner,
            sources,
        },
        port,
    ) in addresses.chain(node_port(port).map(|port| (&any, port)))
    {
        // Clients in the cluster reach all endpoints, whatever the policy for others is.
        let inside = Route {
            sources: sources.clone(),
            ..route(*owner, false)
        };
        // An external IP that equals the cluster IP must not replace its route.
        out.entry(frontend(Origin::Inside, *address, port))
            .or_insert(inside);
        let outside = Route {
            sources: sources.clone(),
            // The endpoint may be on another node, and its replies must return through this one.
            hides_client: !is_local,
            ..route(*owner, is_local)
        };
        out.insert(frontend(Origin::Outside, *address, port), outside);
    }
}

fn node_port(port: &ServicePort) -> Option<u16> {
    port.node_port
        .and_then(|port| u16::try_from(port).ok())
        .filter(|port| *port != 0)
}

/// Where the Ingress proxy connects to for a port of a Service.
pub fn ready_backends<'a>(
    name: &ServiceName,
    port: &ServicePort,
    slices: impl Iterator<Item = &'a EndpointSlice> + Clone,
) -> BTreeSet<Backend> {
    let of = |family| {
        let slices = Slices::new(name, family, slices.clone(), &NodeView::default());
        slices
            .of(port, None, FRONTEND_CHOICES_MAX)
            .route(false)
            .backends
    };
    Family::BOTH
        .into_iter()
        .map(of)
        .find(|backends| !backends.is_empty())
        .unwrap_or_default()
}

/// Whether the Service keeps clients at their endpoint.
pub fn uses_affinity(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .is_some_and(|spec| affinity_s(spec).is_some())
}

/// Returns the external addresses that this node serves. Past a limit, they admit nobody.
fn external_addresses(
    service: &Service,
    spec: &ServiceSpec,
    node: &NodeView,
    problems: &mut Vec<Problem>,
) -> Vec<External> {
    // Only that machine knows whether the port is free.
    let is_elsewhere = |address: &IpAddr| node.address.is_some_and(|own| own != *address);
    let is_built_in = !node.disabled.contains(Part::LoadBalancer);
    let owner = if is_built_in && load_balancer::uses_node_addresses(service) {
        Owner::Node
    } else {
        Owner::Others
    };
    let balanced = load_balancer::addresses(service)
        .filter(|address| owner != Owner::Node || !is_elsewhere(address));
    let balanced: BTreeSet<IpAddr> = balanced.collect();

    let chosen = spec
        .external_ips
        .iter()
        .flatten()
        .filter_map(|address| address.parse().ok());
    let chosen = chosen.filter(|address| !is_private(*address) && !balanced.contains(address));
    let chosen =
        chosen.filter(|address| !(node.machines.contains(address) && is_elsewhere(address)));
    let chosen: BTreeSet<IpAddr> = chosen.collect();

    let ports = spec.ports.as_ref().map_or(0, Vec::len).max(1);
    if ports * (balanced.len() + chosen.len()) > SERVICE_FRONTENDS_MAX {
        let limit = format!("ports times addresses exceed {SERVICE_FRONTENDS_MAX}");
        problems.push(Problem::limit(format!(
            "its external addresses are not routed: {limit}"
        )));
        return Vec::new();
    }

    let ranges = load_balancer::source_ranges(service).len();
    let is_closed = ports * balanced.len() * ranges > SERVICE_SOURCES_MAX;
    if is_closed {
        let limit = format!("ports times source ranges exceed {SERVICE_SOURCES_MAX}");
        problems.push(Problem::limit(format!(
            "its load balancer admits no client: {limit}"
        )));
    }

    let balanced = balanced.into_iter().map(|address| {
        let sources = if is_closed {
            Some(BTreeSet::new())
        } else {
            load_balancer::sources(service, Family::of(address))
        };
        External {
            address,
            owner,
            sources,
        }
    });
    balanced
        .chain(chosen.into_iter().map(|address| External {
            address,
            owner: Owner::Unknown,
            sources: None,
        }))
        .collect()
}

fn affinity_s(spec: &ServiceSpec) -> Option<u32> {
    SessionAffinity::ClientIp
        .is(&spec.session_affinity)
        .then(|| {
            let config = spec
                .session_affinity_config
                .as_ref()
                .and_then(|config| config.client_ip.as_ref());
            let timeout_s = config
                .and_then(|client| client.timeout_seconds)
                .unwrap_or(AFFINITY_DEFAULT_S);
            u32::try_from(timeout_s).unwrap_or(0).max(1)
        })
}

/// Whether nodes answer for this Service themselves. With a selector, it belongs to a DNS server
/// that runs in pods.
fn is_cluster_dns(name: &ServiceName, spec: &ServiceSpec) -> bool {
    (name.namespace.as_str(), name.name.as_str()) == super::objects::CLUSTER_DNS
        && spec.selector.as_ref().is_none_or(BTreeMap::is_empty)
}

/// The agent's own server, for the Service of a Gateway or of cluster DNS.
fn own_endpoints(
    name: &ServiceName,
    spec: &ServiceSpec,
    port: &ServicePort,
    node: &NodeView,
) -> Option<Endpoints> {
    const DNS_PORT: u16 = 53;
    let protocol = Protocol::parse(port.protocol.as_deref());
    let number = u16::try_from(port.port).ok()?;
    if protocol == Protocol::Tcp
        && let Some(proxy) = node.gateways.get(&(name.clone(), number))
    {
        return Some(Endpoints::own(Some(*proxy)));
    }
    if !is_cluster_dns(name, spec) {
        return None;
    }

    let (udp, tcp) = node.dns?;
    Some(Endpoints::own((number == DNS_PORT).then_some(
        if protocol == Protocol::Udp { udp } else { tcp },
    )))
}

#[cfg(test)]
mod tests;
