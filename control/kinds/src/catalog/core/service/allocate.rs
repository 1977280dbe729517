//! Allocation of cluster IPs and node ports.
//!
//! There is no separate allocator state that could leak or diverge: the Services themselves show
//! what is in use. The search starts at a position derived from the uid, so a freed value is rarely
//! reused at once.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use kontiki_rules::network::{Family, Network};
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use super::types::{FamilyPolicy, declines_node_ports, has_health_port};
use super::types::{is_headless, is_load_balancer, is_single_stack};
use super::{is_external, is_only_a_name, needs_cluster_ip, needs_node_port};
use crate::catalog::json_fields::{self, integer};
use crate::catalog::service_ranges::{ClusterIps, probe, seed};
use crate::catalog::{Claim, Context, Ranges, Taken};

pub(super) fn claims(service: core_v1::Service<'_>) -> Vec<Claim> {
    let mut claims: Vec<_> = cluster_ips_of(service)
        .into_iter()
        .map(Claim::ClusterIp)
        .collect();
    claims.extend(node_ports_of(service.spec()).map(Claim::NodePort));
    claims.extend(external_ips(service).map(Claim::ExternalAddress));
    if is_load_balancer(service.spec()) || !service.spec().external_ips().is_empty() {
        let ports = service.spec().ports().iter().map(|port| port.port());
        claims.extend(ports.map(Claim::ExternalPort));
    }
    claims
}

/// The `externalIPs`, and the addresses of the load balancer.
pub(crate) fn external_ips(service: core_v1::Service<'_>) -> impl Iterator<Item = IpAddr> {
    let balanced = service
        .status()
        .load_balancer()
        .ingress()
        .iter()
        .map(|point| point.ip());
    service
        .spec()
        .external_ips()
        .iter()
        .chain(balanced)
        .filter_map(|text| text.parse().ok())
}

/// Allocates missing addresses and ports, and rejects requested ones that are taken or out of
/// range.
pub(crate) fn allocate(
    service: &mut Value,
    taken: Taken<'_>,
    ranges: &Ranges,
    available: &ClusterIps,
    ctx: &Context,
) -> Result<(), ApiError> {
    let mut errors = Vec::new();
    let spec = core_v1::Service::of(service).spec();
    if is_only_a_name(spec) {
        errors.extend(single_stack_error(spec));
        if spec
            .ip_family_policy()
            .unwrap_or_default()
            .ends_with("DualStack")
        {
            let mut families = Family::BOTH.map(Family::name);
            if spec.ip_families().first() == Some(Family::V6.name()) {
                families.reverse();
            }
            core_v1::Service::edit(service)
                .spec()
                .ip_families()
                .set_items(families);
        }
    } else if needs_cluster_ip(spec) {
        match networks(spec, ranges) {
            Ok(networks) => cluster_ips(service, taken, &networks, available, ctx, &mut errors)?,
            Err(refusals) => errors = refusals,
        }
    }

    if needs_node_port(core_v1::Service::of(service).spec()) {
        node_ports(service, taken, ranges, &available.held, ctx, &mut errors)?;
    }

    if errors.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid(
        "",
        "Service",
        core_v1::Service::of(service).metadata().name(),
        &errors,
    ))
}

/// Shows the address of the network for each cluster IP that was not `requested`, as upstream does:
/// a dry run reserves nothing.
pub(super) fn hide_cluster_ips(
    service: &mut Value,
    requested: core_v1::Service<'_>,
    ranges: &Ranges,
) {
    let mut addresses = cluster_ips_of(core_v1::Service::of(service));
    for address in addresses.iter_mut().skip(cluster_ips_of(requested).len()) {
        if let Some(network) = ranges
            .services
            .iter()
            .find(|network| network.family() == Family::of(*address))
        {
            *address = network.nth(0);
        }
    }

    if let Some(first) = addresses.first() {
        json_fields::set(service, "/spec", "clusterIP", json!(first));
        json_fields::set(service, "/spec", "clusterIPs", json!(addresses));
    }
}

fn single_stack_error(spec: core_v1::ServiceSpec<'_>) -> Option<FieldError> {
    let policy = Some(spec.ip_family_policy().unwrap_or_default())
        .filter(|policy| !policy.ends_with("DualStack"))?;
    let lists = [
        (spec.cluster_ips(), "cluster IPs"),
        (spec.ip_families(), "IP families"),
    ];
    let (_, what) = lists.into_iter().find(|(list, _)| list.len() > 1)?;
    let detail = format!(
        "must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified"
    );
    Some(FieldError::invalid(
        "spec.ipFamilyPolicy",
        &json!(policy),
        &detail,
    ))
}

/// The default network of each family in which the Service has an address, the primary one first.
fn networks(
    spec: core_v1::ServiceSpec<'_>,
    ranges: &Ranges,
) -> Result<Vec<Network>, Vec<FieldError>> {
    let mut networks = Vec::new();
    let mut errors = Vec::from_iter(single_stack_error(spec));
    let policy = spec.ip_family_policy().unwrap_or_default();
    let is_dual = policy.ends_with("DualStack");
    if FamilyPolicy::of(spec) == Some(FamilyPolicy::RequireDual) && ranges.services.ipv6.is_none() {
        let detail = "this cluster is not configured for dual-stack services";
        errors.push(FieldError::invalid(
            "spec.ipFamilyPolicy",
            &json!(policy),
            detail,
        ));
    }

    for (index, family) in spec.ip_families().iter().enumerate() {
        match ranges
            .services
            .iter()
            .find(|network| family == network.family().name())
        {
            Some(network) => networks.push(network),
            None => errors.push(FieldError::invalid(
                format!("spec.ipFamilies[{index}]"),
                &json!(family),
                "not configured on this cluster",
            )),
        }
    }

    // Without a family, the primary network serves. Dual-stack adds the one that is missing.
    for network in ranges.services.iter() {
        if networks.is_empty() || (is_dual && !networks.contains(&network)) {
            networks.push(network);
        }
    }

    if errors.is_empty() {
        Ok(networks)
    } else {
        Err(errors)
    }
}

fn cluster_ips(
    service: &mut Value,
    taken: Taken<'_>,
    networks: &[Network],
    available: &ClusterIps,
    ctx: &Context,
    errors: &mut Vec<FieldError>,
) -> Result<(), ApiError> {
    if networks.len() > 1 {
        json_fields::set(
            service,
            "/spec",
            "ipFamilies",
            networks
                .iter()
                .map(|network| network.family().name())
                .collect::<Value>(),
        );
    }
    if is_headless(core_v1::Service::of(service).spec()) {
        return Ok(());
    }

    let mut addresses = cluster_ips_of(core_v1::Service::of(service));
    for (index, wanted) in addresses.iter().enumerate() {
        let family = networks[index % networks.len()].family();
        let Some(reason) = available.refusal(*wanted, family, taken) else {
            continue;
        };
        let detail = format!("failed to allocate IP {wanted}: {reason}");
        errors.push(FieldError::invalid(
            "spec.clusterIPs",
            &json!(addresses),
            &detail,
        ));
    }

    for network in networks.iter().skip(addresses.len()) {
        let free = available.free(network.family(), taken, &ctx.uid);
        addresses.push(free.ok_or_else(|| {
            let name = core_v1::Service::of(service).metadata().name();
            ApiError::internal(format!(
                "failed to allocate a serviceIP for Service {name:?}: range is full"
            ))
        })?);
    }

    json_fields::set(service, "/spec", "clusterIPs", json!(addresses));
    json_fields::set(service, "/spec", "clusterIP", json!(addresses[0]));
    Ok(())
}

fn cluster_ips_of(service: core_v1::Service<'_>) -> Vec<IpAddr> {
    let secondary = service.spec().cluster_ips().iter().skip(1);
    [service.spec().cluster_ip()]
        .into_iter()
        .chain(secondary)
        .filter_map(|text| text.parse().ok())
        .collect()
}

fn node_ports(
    service: &mut Value,
    taken: Taken<'_>,
    ranges: &Ranges,
    held: &[Claim],
    ctx: &Context,
    errors: &mut Vec<FieldError>,
) -> Result<(), ApiError> {
    let first = i64::from(*ranges.node_ports.start());
    let last = i64::from(*ranges.node_ports.end());
    let ports = core_v1::Service::of(service)
        .spec()
        .ports()
        .iter()
        .enumerate();
    let ports =
        ports.map(|(index, port)| (format!("spec.ports[{index}].nodePort"), port.node_port()));
    let health_check = (
        "spec.healthCheckNodePort".to_owned(),
        core_v1::Service::of(service)
            .spec()
            .health_check_node_port(),
    );

    for (path, number) in ports
        .chain([health_check])
        .filter(|(_, number)| *number != 0)
    {
        // A Service keeps its port when the range shrinks.
        let is_held = held.contains(&Claim::NodePort(number));
        let detail = if !(first..=last).contains(&number) && !is_held {
            format!(
                "provided port is not in the valid range. The range of valid ports is {first}-{last}"
            )
        } else if taken.contains(&Claim::NodePort(number)) {
            "provided port is already allocated".to_owned()
        } else {
            continue;
        };
        errors.push(FieldError::invalid(path, &json!(number), &detail));
    }

    let own: HashSet<i64> = node_ports_of(core_v1::Service::of(service).spec()).collect();
    // External ports may be ports of the nodes' addresses as well.
    let is_used = |port| {
        own.contains(&port)
            || taken.contains(&Claim::NodePort(port))
            || taken.contains(&Claim::ExternalPort(port))
    };
    let mut free = candidates(ranges, &ctx.uid).filter(|port| !is_used(*port as i64));
    let mut next_free = || match free.next() {
        Some(number) => Ok(number as i64),
        None => Err(ApiError::internal(
            "failed to allocate a nodePort: range is full",
        )),
    };

    let mut service = core_v1::Service::edit(service);
    let mut spec = service.spec();
    if has_health_port(spec.view()) && spec.view().health_check_node_port() == 0 {
        spec.health_check_node_port().set(next_free()?);
    }
    if declines_node_ports(spec.view()) {
        return Ok(());
    }

    // A port has the same node port for all its protocols, unless another port has taken that.
    let mut by_port = HashMap::new();
    let mut assigned = HashSet::new();
    for port in spec
        .view()
        .ports()
        .iter()
        .filter(|port| port.node_port() != 0)
    {
        by_port.entry(port.port()).or_insert(port.node_port());
        assigned.insert((port.protocol().to_owned(), port.node_port()));
    }

    for mut port in spec.ports().iter_mut() {
        let given = port.view();
        if given.node_port() != 0 {
            continue;
        }

        let node_port = match by_port.get(&given.port()) {
            Some(&shared) if assigned.insert((given.protocol().to_owned(), shared)) => shared,
            _ => next_free()?,
        };
        by_port.entry(given.port()).or_insert(node_port);
        port.node_port().set(node_port);
    }
    Ok(())
}

/// All node ports, in the order in which they are given out. Upstream's static band at the low end
/// comes last, because people choose their own ports from it.
fn candidates(ranges: &Ranges, uid: &str) -> impl Iterator<Item = u64> + use<> {
    let first = u64::from(*ranges.node_ports.start());
    let end = u64::from(*ranges.node_ports.end()) + 1;

    let band = match end.saturating_sub(first) {
        0..=16 => 0,
        size => (size / 32).clamp(16, 128),
    };
    let seed = seed(uid);
    probe(seed, first + band, end).chain(probe(seed, first, first + band))
}

fn node_ports_of(spec: core_v1::ServiceSpec<'_>) -> impl Iterator<Item = i64> {
    let ports = spec.ports().iter().map(|port| port.node_port());
    ports
        .chain([spec.health_check_node_port()])
        .filter(|number| *number != 0)
}

/// Derives `clusterIPs` from `clusterIP`, or the other way round.
pub(super) fn pair_cluster_ips(spec: &mut Value) {
    let mut spec = core_v1::ServiceSpec::edit(spec);
    let given = spec.view();
    match (given.cluster_ip(), given.cluster_ips().first()) {
        ("", Some(first)) => {
            let first = first.to_owned();
            spec.cluster_ip().set(first);
        }
        (address, None) if !address.is_empty() => {
            let address = address.to_owned();
            spec.cluster_ips().set_items([address]);
        }
        _ => {}
    }
}

/// Keeps the allocated values that an update has omitted, and drops those that the new type cannot
/// have.
pub(super) fn keep_allocated(new: &mut Value, old: core_v1::ServiceSpec<'_>) {
    keep_cluster_ips(new, old);
    keep_load_balancer_fields(new, old);
    keep_node_ports(new, old);
}

fn keep_cluster_ips(new: &mut Value, old: core_v1::ServiceSpec<'_>) {
    pair_cluster_ips(new);
    if needs_cluster_ip(core_v1::ServiceSpec::of(new)) && needs_cluster_ip(old) {
        for field in ["clusterIP", "clusterIPs", "ipFamilyPolicy", "ipFamilies"] {
            if new.get(field).is_none_or(|given| given == "") {
                json_fields::keep_field(new, old.json(), field);
            }
        }
    }

    // Only a change of policy gives up the second address; omitting it does not.
    if is_single_stack(core_v1::ServiceSpec::of(new)) && !is_single_stack(old) {
        for field in ["clusterIPs", "ipFamilies"] {
            new.get_mut(field)
                .and_then(Value::as_array_mut)
                .into_iter()
                .for_each(|list| list.truncate(1));
        }
    } else if core_v1::ServiceSpec::of(new).cluster_ip() == old.cluster_ip()
        && core_v1::ServiceSpec::of(new).cluster_ips().len() == 1
    {
        json_fields::keep_field(new, old.json(), "clusterIPs");
    }

    // An address that the client merely left in place is dropped. A changed one stays, and fails
    // validation.
    if !needs_cluster_ip(core_v1::ServiceSpec::of(new))
        && core_v1::ServiceSpec::of(new).cluster_ip() == old.cluster_ip()
    {
        for field in [
            "clusterIP",
            "clusterIPs",
            "ipFamilies",
            "ipFamilyPolicy",
            "internalTrafficPolicy",
        ] {
            json_fields::remove(new, field);
        }
    }
}

fn keep_load_balancer_fields(new: &mut Value, old: core_v1::ServiceSpec<'_>) {
    if is_external(old)
        && !is_external(core_v1::ServiceSpec::of(new))
        && core_v1::ServiceSpec::of(new).external_traffic_policy() == old.external_traffic_policy()
    {
        json_fields::remove(new, "externalTrafficPolicy");
    }

    let is_balanced = is_load_balancer(core_v1::ServiceSpec::of(new));
    let was_balanced = is_load_balancer(old);
    if has_health_port(core_v1::ServiceSpec::of(new))
        && let Some(port) = integer(old.json(), "/healthCheckNodePort")
    {
        json_fields::set_default_zero(new, "healthCheckNodePort", port);
    }

    for (field, is_needed) in [
        ("allocateLoadBalancerNodePorts", is_balanced),
        ("loadBalancerClass", is_balanced),
        (
            "healthCheckNodePort",
            has_health_port(core_v1::ServiceSpec::of(new)),
        ),
    ] {
        // A value that the client has changed stays, so that validation reports it.
        if was_balanced && !is_needed && new.get(field) == old.json().get(field) {
            json_fields::remove(new, field);
        }
    }
}

fn keep_node_ports(new: &mut Value, old: core_v1::ServiceSpec<'_>) {
    if !needs_node_port(old) {
        return;
    }

    if !needs_node_port(core_v1::ServiceSpec::of(new)) {
        let allocated: HashSet<i64> = node_ports_of(old).collect();
        for mut port in core_v1::ServiceSpec::edit(new).ports().iter_mut() {
            if allocated.contains(&port.view().node_port()) {
                port.node_port().remove();
            }
        }
        return;
    }

    // Without automatic allocation, leaving a node port out is the way to release it.
    if declines_node_ports(core_v1::ServiceSpec::of(new)) {
        return;
    }

    // A port is recognised by its name, or else by its number.
    let identities: [fn(core_v1::ServicePort<'_>) -> String; 2] = [
        |port| port.name().to_owned(),
        |port| format!("{}/{}", port.port(), port.protocol()),
    ];
    for identity in identities {
        let taken: HashSet<i64> = node_ports_of(core_v1::ServiceSpec::of(new)).collect();
        let free: HashMap<_, _> = old
            .ports()
            .iter()
            .filter(|port| port.node_port() != 0 && !taken.contains(&port.node_port()))
            .map(|port| (identity(port), port.node_port()))
            .collect();
        for mut port in core_v1::ServiceSpec::edit(new).ports().iter_mut() {
            if let Some(number) = free.get(&identity(port.view())) {
                port.node_port().set_default_zero(*number);
            }
        }
    }
}

#[cfg(test)]
mod tests;
