//! The pods behind a backend.

use std::hash::{DefaultHasher, Hasher as _};
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::ServicePort;
use kontiki_rules::keywords::{Keyword, ServiceType};

use super::{Backend, Port};
use crate::network::services::objects::Objects;
use crate::network::services::routes::{ready_backends, uses_affinity};

/// What the proxy speaks to the pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Protocol {
    Http1,
    /// As gRPC needs it.
    Http2,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoints {
    /// The addresses are in the order in which they are tried.
    pub addresses: Vec<SocketAddr>,
    pub protocol: Protocol,
}

/// Why nobody can answer, as the client is told.
pub(crate) type Unavailable = &'static str;

/// The endpoints for one request. `random` chooses among them, unless the Service keeps clients at
/// their endpoint.
pub(crate) fn endpoints(
    objects: &Objects,
    backend: &Backend,
    client: IpAddr,
    random: u64,
) -> Result<Endpoints, Unavailable> {
    let Backend::Service { name, port } = backend else {
        return Err("the backend is not a Service");
    };
    let entry = objects.get(name);
    let Some((entry, service)) = entry.and_then(|entry| Some((entry, entry.service.as_ref()?)))
    else {
        return Err("the Service does not exist");
    };
    if service
        .spec
        .as_ref()
        .is_some_and(|spec| ServiceType::ExternalName.is(&spec.type_))
    {
        return Err("the Service is an ExternalName, which Gateways do not follow");
    }

    let mut ports = service
        .spec
        .iter()
        .flat_map(|spec| spec.ports.iter().flatten());
    let Some(port) = ports.find(|candidate| is_meant(port, candidate)) else {
        return Err("the Service has no such port");
    };

    let backends = ready_backends(name, port, entry.slices());
    let mut addresses: Vec<SocketAddr> = backends
        .into_iter()
        .map(|backend| SocketAddr::new(backend.address, backend.port))
        .collect();
    if addresses.is_empty() {
        return Err("the Service has no ready endpoint");
    }

    // Each client has its own order, in which other endpoints come and go without effect on the
    // first one.
    let seed = if uses_affinity(service) {
        hash(client)
    } else {
        random
    };
    addresses.sort_by_cached_key(|address| hash((seed, address)));

    let protocol = match port.app_protocol.as_deref() {
        Some("kubernetes.io/h2c") => Protocol::Http2,
        _ => Protocol::Http1,
    };
    Ok(Endpoints {
        addresses,
        protocol,
    })
}

pub(super) fn is_meant(wanted: &Port, port: &ServicePort) -> bool {
    let is_wanted = match wanted {
        Port::Number(number) => port.port == *number,
        Port::Name(name) => port.name.as_deref() == Some(name),
    };
    is_wanted && matches!(port.protocol.as_deref(), None | Some("TCP"))
}

fn hash(value: impl std::hash::Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use kube::runtime::watcher::Event;
    use serde_json::{Value, json};

    use super::*;
    use crate::network::services::ServiceName;

    fn objects(affinity: &str, ready: &[u8]) -> Objects {
        let ports = json!([
            {"name": "quic", "port": 80, "protocol": "UDP"},
            {"name": "http", "port": 80},
            {"name": "grpc", "port": 81, "appProtocol": "kubernetes.io/h2c"},
        ]);
        let service = json!({
            "metadata": {"name": "web", "namespace": "shop"},
            "spec": {"clusterIP": "None", "sessionAffinity": affinity, "ports": ports},
        });
        let endpoints = (1..=4)
            .map(|n: u8| json!({"addresses": [format!("10.0.0.{n}")], "conditions": {"ready": ready.contains(&n)}}));
        let slice = json!({
            "metadata": {"name": "web-1", "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4",
            "ports": [{"name": "http", "port": 8080}, {"name": "grpc", "port": 9090}],
            "endpoints": endpoints.collect::<Vec<Value>>(),
        });
        let (mut objects, mut changed) = (Objects::default(), BTreeSet::new());
        objects.apply_service(
            Event::Apply(serde_json::from_value(service).unwrap()),
            &mut changed,
        );
        objects.apply_slice(
            Event::Apply(serde_json::from_value(slice).unwrap()),
            &mut changed,
        );
        objects
    }

    fn find(
        objects: &Objects,
        service: &str,
        port: Port,
        random: u64,
    ) -> Result<Endpoints, Unavailable> {
        let name = ServiceName {
            namespace: "shop".to_owned(),
            name: service.to_owned(),
        };
        endpoints(
            objects,
            &Backend::Service { name, port },
            IpAddr::from([192, 0, 2, 1]),
            random,
        )
    }

    #[test]
    fn backends_are_found_by_the_number_and_name_of_their_port() {
        let objects = objects("None", &[2]);
        let one = |port, protocol| {
            Ok(Endpoints {
                addresses: vec![SocketAddr::new([10, 0, 0, 2].into(), port)],
                protocol,
            })
        };
        let name = |name: &str| Port::Name(name.to_owned());
        for (service, port, expected) in [
            ("web", Port::Number(80), one(8080, Protocol::Http1)),
            ("web", name("http"), one(8080, Protocol::Http1)),
            ("web", name("grpc"), one(9090, Protocol::Http2)),
            (
                "web",
                Port::Number(8080),
                Err("the Service has no such port"),
            ),
            (
                "nobody",
                Port::Number(80),
                Err("the Service does not exist"),
            ),
        ] {
            assert_eq!(
                find(&objects, service, port.clone(), 0),
                expected,
                "{service} {port:?}"
            );
        }

        assert_eq!(
            find(
                &super::tests::objects("None", &[]),
                "web",
                Port::Number(80),
                0
            ),
            Err("the Service has no ready endpoint")
        );
    }

    /// How often each endpoint comes first.
    fn shares(objects: &Objects) -> BTreeMap<SocketAddr, usize> {
        let mut shares = BTreeMap::new();
        for random in 0..1000 {
            let found = find(objects, "web", Port::Number(80), random).unwrap();
            *shares.entry(found.addresses[0]).or_default() += 1;
        }
        shares
    }

    #[test]
    fn requests_are_balanced() {
        let shares = shares(&objects("None", &[1, 2, 3, 4]));
        assert!(
            shares.len() == 4 && shares.values().all(|share| (200..300).contains(share)),
            "{shares:?}"
        );
    }

    #[test]
    fn a_client_keeps_its_endpoint_while_others_come_and_go() {
        let all = shares(&objects("ClientIP", &[1, 2, 3, 4]));
        let kept = *all.first_key_value().unwrap().0;
        assert_eq!(all.len(), 1);
        let last = kontiki_rules::network::octets(kept.ip())[3];
        let other = if last == 1 { 2 } else { 1 };
        assert_eq!(shares(&objects("ClientIP", &[last, other])), all);
    }
}
