//! The records of the cluster's domain, derived from Services and EndpointSlices when someone asks.

use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kontiki_rules::keywords::{Keyword, ServiceType};

use super::message::{A, AAAA, ANY, CNAME, Data, Name, Record, SRV};
use crate::limits::{DNS_ALIASES_MAX, DNS_TARGETS_MAX};
use crate::network::services::ServiceName;
use crate::network::services::objects::{Entry, Objects};

/// Lifetime of a record, as with kubeadm's settings for CoreDNS.
const TTL_S: u32 = 30;
const SCHEMA_VERSION: &str = "1.1.0";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The name exists. Without records, it has none of the wanted type.
    Found {
        answers: Vec<Record>,
        additional: Vec<Record>,
    },
    NoSuchName,
    /// These aliases lead to a name that other servers know. Its addresses belong into the answer.
    Outside {
        aliases: Vec<Record>,
        target: Name,
    },
    /// Other servers know.
    Elsewhere,
}

impl Outcome {
    fn found(answers: Vec<Record>) -> Self {
        Self::Found {
            answers,
            additional: Vec::new(),
        }
    }
}

/// The cluster's domain, e.g. `cluster.local`.
#[derive(Debug, Clone)]
pub(crate) struct Zone {
    domain: Name,
}

impl Zone {
    pub(crate) fn new(domain: &str) -> Self {
        Self {
            domain: Name::new(domain),
        }
    }

    /// Which server is responsible for the domain. Negative answers contain it.
    pub(crate) fn authority(&self) -> Record {
        let name = |host: &str| Name::new(&format!("{host}.{}", self.domain));
        let data = Data::Authority {
            server: name("ns.dns"),
            contact: name("hostmaster"),
            negative_ttl_s: TTL_S,
        };
        Record {
            name: self.domain.clone(),
            ttl_s: TTL_S,
            data,
        }
    }

    /// Follows aliases to their addresses, since the resolvers in pods do not do that themselves.
    pub(crate) fn find(&self, objects: &Objects, name: &Name, kind: u16) -> Outcome {
        let mut aliases = Vec::new();
        let mut name = name.clone();
        while aliases.len() <= DNS_ALIASES_MAX {
            let outcome = self.records(objects, &name, kind);
            if let Outcome::Found { answers, .. } = &outcome
                && let [
                    alias @ Record {
                        data: Data::Alias(target),
                        ..
                    },
                ] = &answers[..]
                && matches!(kind, A | AAAA)
            {
                aliases.push(alias.clone());
                name = target.clone();
                continue;
            }

            return match outcome {
                outcome if aliases.is_empty() => outcome,
                Outcome::Found { answers, .. } if !answers.is_empty() => {
                    Outcome::found([aliases, answers].concat())
                }
                Outcome::Elsewhere => Outcome::Outside {
                    aliases,
                    target: name,
                },
                Outcome::Found { .. } | Outcome::NoSuchName | Outcome::Outside { .. } => break,
            };
        }
        Outcome::found(Vec::new())
    }

    fn records(&self, objects: &Objects, name: &Name, kind: u16) -> Outcome {
        if let Some(address) = reversed(name.as_str()) {
            let names = self.names_of(objects, address);
            let answers = names
                .into_iter()
                .map(|target| record(name, Data::Pointer(Name::new(&target))));
            let answers: Vec<Record> = answers.collect();
            return if answers.is_empty() {
                Outcome::Elsewhere
            } else {
                Outcome::found(answers)
            };
        }

        let Some(inside) = name.as_str().strip_suffix(self.domain.as_str()) else {
            return Outcome::Elsewhere;
        };
        let mut labels: Vec<&str> = match inside.strip_suffix('.') {
            Some(labels) => labels.split('.').collect(),
            None if inside.is_empty() => Vec::new(),
            // Only ends with the same letters.
            None => return Outcome::Elsewhere,
        };
        labels.reverse();

        match labels[..] {
            [] => of_kind(kind, vec![self.authority()]),
            // These names have no records, but NXDOMAIN would deny all names below them too (RFC
            // 8020).
            ["svc" | "pod"] => Outcome::found(Vec::new()),
            ["dns-version"] => of_kind(
                kind,
                vec![record(name, Data::Text(SCHEMA_VERSION.to_owned()))],
            ),
            ["svc" | "pod", namespace] => {
                let exists = objects
                    .iter()
                    .any(|(service, _)| service.namespace == namespace);
                if exists {
                    Outcome::found(Vec::new())
                } else {
                    Outcome::NoSuchName
                }
            }
            ["pod", _, address] => match dashed(address) {
                Some(address) => of_kind(kind, vec![record(name, Data::Address(address))]),
                None => Outcome::NoSuchName,
            },
            ["svc", namespace, service, ref rest @ ..] => {
                let service = ServiceName {
                    namespace: namespace.to_owned(),
                    name: service.to_owned(),
                };
                let found = objects
                    .get(&service)
                    .and_then(|entry| Some((entry, entry.service.as_ref()?)));
                found.map_or(Outcome::NoSuchName, |(entry, object)| {
                    let base = Name::new(&format!(
                        "{}.{}.svc.{}",
                        service.name, service.namespace, self.domain
                    ));
                    Answerer {
                        name,
                        kind,
                        base,
                        entry,
                        service: object,
                    }
                    .answer(rest)
                })
            }
            _ => Outcome::NoSuchName,
        }
    }

    /// The name of the Service with this address, or else of the endpoints. Host
    /// names hide the names made of the address, so a pod of a StatefulSet keeps one name however
    /// many Services select it.
    fn names_of(&self, objects: &Objects, address: IpAddr) -> BTreeSet<String> {
        let text = address.to_string();
        let mut named = BTreeSet::new();
        let mut unnamed = BTreeSet::new();
        for (service, entry) in objects.iter() {
            let Some(spec) = entry
                .service
                .as_ref()
                .and_then(|service| service.spec.as_ref())
            else {
                continue;
            };

            let base = || format!("{}.{}.svc.{}", service.name, service.namespace, self.domain);
            if spec
                .cluster_ips
                .iter()
                .flatten()
                .chain(&spec.cluster_ip)
                .any(|own| *own == text)
            {
                return BTreeSet::from([base()]);
            }

            let mut endpoints = entry.slices().flat_map(ready_endpoints);
            if let Some((endpoint, _)) = endpoints.find(|(_, found)| *found == address) {
                let names = if endpoint.hostname.is_some() {
                    &mut named
                } else {
                    &mut unnamed
                };
                names.insert(format!("{}.{}", host_name(endpoint, address), base()));
            }
        }
        if named.is_empty() { unnamed } else { named }
    }
}

/// Answers a query about one Service, at or below its name `base`.
struct Answerer<'a> {
    name: &'a Name,
    kind: u16,
    base: Name,
    entry: &'a Entry,
    service: &'a Service,
}

impl Answerer<'_> {
    /// `rest` are the labels before those of the Service, the last one first.
    fn answer(&self, rest: &[&str]) -> Outcome {
        let Some(spec) = &self.service.spec else {
            return Outcome::NoSuchName;
        };
        if ServiceType::ExternalName.is(&spec.type_) {
            return match &spec.external_name {
                Some(target) if rest.is_empty() => self.alias(target),
                _ => Outcome::NoSuchName,
            };
        }

        // A name exists only while it has an address.
        let host = if let [host] = rest { Some(*host) } else { None };
        let addresses = self.addresses(spec, host);
        match rest {
            _ if addresses.is_empty() => Outcome::NoSuchName,
            [] | [_] if self.kind == SRV => self.ports(spec, host, |_| true),
            [] | [_] => of_kind(self.kind, addresses),
            [protocol, port] if protocol.starts_with('_') && port.starts_with('_') => {
                let is_wanted = |found: &ServicePort| {
                    let name = found.name.as_deref().unwrap_or_default();
                    let found = found.protocol.as_deref().unwrap_or("TCP");
                    !name.is_empty()
                        && name == &port[1..]
                        && found.eq_ignore_ascii_case(&protocol[1..])
                };
                match spec.ports.iter().flatten().any(is_wanted) {
                    true if self.kind == SRV || self.kind == ANY => {
                        self.ports(spec, None, is_wanted)
                    }
                    true => of_kind(self.kind, addresses),
                    false => Outcome::NoSuchName,
                }
            }
            _ => Outcome::NoSuchName,
        }
    }

    /// As in CoreDNS, an address is no target, and only some types of queries get the alias.
    fn alias(&self, target: &str) -> Outcome {
        if target.parse::<IpAddr>().is_ok() {
            return Outcome::NoSuchName;
        }
        let is_wanted = matches!(self.kind, A | AAAA | CNAME | ANY);
        Outcome::found(Vec::from_iter(
            is_wanted.then(|| record(self.name, Data::Alias(Name::new(target)))),
        ))
    }

    /// The Service's own addresses, or those of its endpoints: all if it is headless, or those
    /// called `host`.
    fn addresses(&self, spec: &ServiceSpec, host: Option<&str>) -> Vec<Record> {
        let addresses: BTreeSet<IpAddr> = if is_headless(spec) || host.is_some() {
            let endpoints = self
                .entry
                .slices()
                .flat_map(|slice| endpoints_called(slice, host));
            endpoints.map(|(_, address)| address).collect()
        } else {
            cluster_addresses(spec)
        };
        addresses
            .into_iter()
            .map(|address| record(self.name, Data::Address(address)))
            .collect()
    }

    /// `SRV` records, and the addresses of their targets.
    fn ports(
        &self,
        spec: &ServiceSpec,
        host: Option<&str>,
        is_wanted: impl Fn(&ServicePort) -> bool,
    ) -> Outcome {
        let mut targets: BTreeSet<(u16, String, IpAddr)> = BTreeSet::new();
        let wanted = spec.ports.iter().flatten().filter(|port| is_wanted(port));
        if is_headless(spec) || host.is_some() {
            let names: HashSet<&str> = wanted
                .map(|port| port.name.as_deref().unwrap_or_default())
                .collect();
            for slice in self.entry.slices() {
                let ports = slice.ports.iter().flatten();
                let ports =
                    ports.filter(|port| names.contains(port.name.as_deref().unwrap_or_default()));
                let endpoints: Vec<_> = endpoints_called(slice, host).collect();
                let pairs = ports
                    .filter_map(|port| u16::try_from(port.port?).ok())
                    .flat_map(|number| {
                        let target = |endpoint, address| {
                            format!("{}.{}", host_name(endpoint, address), self.base)
                        };
                        endpoints.iter().map(move |&(endpoint, address)| {
                            (number, target(endpoint, address), address)
                        })
                    });
                targets.extend(pairs.take(DNS_TARGETS_MAX - targets.len()));
            }
        } else {
            for number in wanted
                .take(DNS_TARGETS_MAX)
                .map(|port| u16::try_from(port.port).unwrap_or(0))
            {
                let addresses = cluster_addresses(spec).into_iter();
                targets.extend(addresses.map(|address| (number, self.base.to_string(), address)));
            }
        }

        let services: BTreeSet<(u16, &str)> = targets
            .iter()
            .map(|(port, name, _)| (*port, name.as_str()))
            .collect();
        // As in CoreDNS, the targets share a total weight of 100.
        let weight = u16::try_from(100 / services.len().max(1))
            .unwrap_or(1)
            .max(1);
        let service = |(port, target): &(u16, &str)| Data::Service {
            weight,
            port: *port,
            target: Name::new(target),
        };
        let answers = services
            .iter()
            .map(|target| record(self.name, service(target)))
            .collect();

        let addresses: BTreeSet<(&str, IpAddr)> = targets
            .iter()
            .map(|(_, name, ip)| (name.as_str(), *ip))
            .collect();
        let additional = addresses
            .into_iter()
            .map(|(name, address)| record(&Name::new(name), Data::Address(address)));
        Outcome::Found {
            answers,
            additional: additional.collect(),
        }
    }
}

fn record(name: &Name, data: Data) -> Record {
    Record {
        name: name.clone(),
        ttl_s: TTL_S,
        data,
    }
}

fn of_kind(kind: u16, records: Vec<Record>) -> Outcome {
    Outcome::found(
        records
            .into_iter()
            .filter(|record| kind == ANY || record.data.kind() == kind)
            .collect(),
    )
}

fn is_headless(spec: &ServiceSpec) -> bool {
    spec.cluster_ip.as_deref() == Some("None")
}

fn cluster_addresses(spec: &ServiceSpec) -> BTreeSet<IpAddr> {
    let all = spec.cluster_ips.iter().flatten().chain(&spec.cluster_ip);
    all.filter_map(|address| address.parse().ok()).collect()
}

fn ready_endpoints(slice: &EndpointSlice) -> impl Iterator<Item = (&Endpoint, IpAddr)> {
    let is_ready = |endpoint: &&Endpoint| {
        endpoint
            .conditions
            .as_ref()
            .and_then(|conditions| conditions.ready)
            .unwrap_or(true)
    };
    let endpoints = slice.endpoints.iter().flatten().filter(is_ready);
    endpoints.filter_map(|endpoint| Some((endpoint, endpoint.addresses.first()?.parse().ok()?)))
}

/// All ready endpoints if `host` is `None`.
fn endpoints_called<'a>(
    slice: &'a EndpointSlice,
    host: Option<&str>,
) -> impl Iterator<Item = (&'a Endpoint, IpAddr)> {
    ready_endpoints(slice).filter(move |(endpoint, address)| {
        host.is_none_or(|host| host_name(endpoint, *address) == host)
    })
}

/// Endpoints without a host name are called by their address.
fn host_name(endpoint: &Endpoint, address: IpAddr) -> String {
    let name = endpoint.hostname.as_ref().filter(|name| !name.is_empty());
    name.cloned()
        .unwrap_or_else(|| address.to_string().replace(['.', ':'], "-"))
}

/// `10-1-2-3` or `fd00--1`.
fn dashed(text: &str) -> Option<IpAddr> {
    text.replace('-', ".")
        .parse()
        .or_else(|_| text.replace('-', ":").parse())
        .ok()
}

/// The address in a name of `in-addr.arpa` or `ip6.arpa`.
fn reversed(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        let octets: Vec<&str> = octets.split('.').rev().collect();
        return octets.join(".").parse::<Ipv4Addr>().ok().map(IpAddr::V4);
    }

    let digits: Vec<&str> = name.strip_suffix(".ip6.arpa")?.split('.').rev().collect();
    if digits.len() != 32 || digits.iter().any(|digit| digit.len() != 1) {
        return None;
    }
    let bits = u128::from_str_radix(&digits.concat(), 16).ok()?;
    Some(IpAddr::V6(Ipv6Addr::from_bits(bits)))
}

#[cfg(test)]
mod tests;
