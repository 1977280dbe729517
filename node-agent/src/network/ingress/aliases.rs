//! Backends that are given by a host name: ExternalName Services and authentication services.
//!
//! The agent runs outside of the pods' network and does not use cluster DNS, so it finds the names
//! of Services itself.

use std::net::SocketAddr;

use k8s_openapi::api::core::v1::ServiceSpec;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_rules::keywords::{Keyword, ServiceType};

use super::endpoints::{Unavailable, is_meant};
use super::{Backend, Port};
use crate::limits::INGRESS_ALIASES_MAX;
use crate::network::services::objects::Objects;
use crate::network::services::{ServiceName, is_private};

/// Follows names to a Service that is no ExternalName, or to a host outside of the cluster.
pub(crate) fn follow(
    objects: &Objects,
    backend: &Backend,
    cluster_domain: &str,
) -> Result<Backend, Unavailable> {
    let mut backend = backend.clone();
    for _ in 0..=INGRESS_ALIASES_MAX {
        if let Backend::Host { name, port } = &backend {
            let Some(service) = service_named(name, cluster_domain)? else {
                return Ok(backend);
            };
            backend = Backend::Service {
                name: service,
                port: Port::Number((*port).into()),
            };
        }

        let Backend::Service { name, port } = &backend else {
            return Ok(backend);
        };
        let spec = objects
            .get(name)
            .and_then(|entry| entry.service.as_ref()?.spec.as_ref());
        let Some(spec) = spec.filter(|spec| ServiceType::ExternalName.is(&spec.type_)) else {
            return Ok(backend);
        };

        let port = external_port(spec, port).ok_or("the Service has no such port")?;
        backend = Backend::Host {
            name: spec.external_name.clone().unwrap_or_default(),
            port,
        };
    }
    Err("too many ExternalNames lead to each other")
}

fn service_named(host: &str, cluster_domain: &str) -> Result<Option<ServiceName>, Unavailable> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let short = host
        .strip_suffix(cluster_domain)
        .and_then(|rest| rest.strip_suffix('.'))
        .unwrap_or(&host);
    let Some(labels) = short.strip_suffix(".svc") else {
        return Ok(None);
    };

    match labels.split_once('.') {
        Some((name, namespace)) if !namespace.contains('.') => Ok(Some(ServiceName {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })),
        _ => Err("the host name is in the cluster's domain, but not that of a Service"),
    }
}

/// An ExternalName need not list its ports.
fn external_port(spec: &ServiceSpec, wanted: &Port) -> Option<u16> {
    let number = match (
        spec.ports
            .iter()
            .flatten()
            .find(|port| is_meant(wanted, port)),
        wanted,
    ) {
        (Some(listed), _) => match listed.target_port {
            Some(IntOrString::Int(target)) if target > 0 => target,
            _ => listed.port,
        },
        (None, Port::Number(number)) => *number,
        (None, Port::Name(_)) => return None,
    };
    number.try_into().ok()
}

/// Leaves out what only the node may reach: its own loopback services, and a cloud's metadata
/// service.
pub(crate) fn reachable(mut resolved: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, Unavailable> {
    if resolved.is_empty() {
        return Err("the host name does not resolve");
    }
    resolved.retain(|address| !is_private(address.ip()));
    if resolved.is_empty() {
        Err("the host name has only loopback or link-local addresses")
    } else {
        Ok(resolved)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kube::runtime::watcher::Event;
    use serde_json::json;

    use super::*;

    #[test]
    fn names_lead_to_services_or_out_of_the_cluster() {
        let mut objects = Objects::default();
        for (name, target) in [
            ("outside", "example.org"),
            ("inside", "web.other.svc.cluster.local."),
            ("twice", "outside.shop.svc"),
            ("similar", "web.other.svc.notcluster.local"),
            ("pod", "web-0.web.other.svc.cluster.local"),
            ("circle", "circle.shop.svc"),
        ] {
            let ports = json!([{"name": "tls", "port": 443, "targetPort": 8443}]);
            let spec = json!({"type": "ExternalName", "externalName": target, "ports": ports});
            let service = json!({"metadata": {"namespace": "shop", "name": name}, "spec": spec});
            objects.apply_service(
                Event::Apply(serde_json::from_value(service).unwrap()),
                &mut BTreeSet::new(),
            );
        }
        let service = |namespace: &str, name: &str, port| Backend::Service {
            name: ServiceName {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            },
            port,
        };
        let host = |name: &str, port| {
            Some(Backend::Host {
                name: name.to_owned(),
                port,
            })
        };
        let http = || Port::Number(80);
        for (name, port, expected) in [
            ("outside", http(), host("example.org", 80)),
            (
                "outside",
                Port::Name("tls".to_owned()),
                host("example.org", 8443),
            ),
            ("outside", Port::Name("other".to_owned()), None),
            ("inside", http(), Some(service("other", "web", http()))),
            ("twice", http(), host("example.org", 80)),
            (
                "similar",
                http(),
                host("web.other.svc.notcluster.local", 80),
            ),
            ("pod", http(), None),
            ("circle", http(), None),
        ] {
            assert_eq!(
                follow(&objects, &service("shop", name, port), "cluster.local").ok(),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn a_name_never_leads_to_what_only_the_node_may_reach() {
        let outside: SocketAddr = "192.0.2.1:80".parse().unwrap();
        for address in [
            "127.0.0.1",
            "127.9.9.9",
            "0.0.0.0",
            "169.254.1.1",
            "::1",
            "::",
            "fe80::1",
            "::ffff:127.0.0.1",
        ] {
            let address = SocketAddr::new(address.parse().unwrap(), 80);
            let error = reachable(vec![address]).unwrap_err();
            assert!(error.contains("only loopback or link-local"), "{address}");
            assert_eq!(reachable(vec![address, outside]), Ok(vec![outside]));
        }
    }
}
