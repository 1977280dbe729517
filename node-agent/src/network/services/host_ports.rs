//! `hostPort`: ports of the node that belong to one of its pods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use kontiki_rules::containers;
use kontiki_rules::network::Family;

use super::routes::{Owner, Route};
use super::{Backend, Frontend, Origin, Protocol, ServiceName};

#[derive(Debug)]
pub enum PodPorts {
    Changed(Box<HostPorts>),
    /// The ports of an earlier agent's pods are all known.
    Recovered,
}

/// The ports of one pod. Without any routes, it is gone.
#[derive(Clone, Debug)]
pub struct HostPorts {
    pub(crate) owner: ServiceName,
    pub(crate) namespace: String,
    pub(crate) pod: Option<ObjectReference>,
    pub(crate) routes: BTreeMap<Frontend, Route>,
}

/// The routes to a pod with this address. It sees its clients' addresses.
pub fn host_ports(pod: &Pod, address: IpAddr) -> BTreeMap<Frontend, Route> {
    let mut out = BTreeMap::new();
    for port in containers::host_ports(pod) {
        let Some(on_host) = port.host_port.and_then(|port| u16::try_from(port).ok()) else {
            continue;
        };
        let Ok(port_of_pod) = u16::try_from(port.container_port) else {
            continue;
        };
        let host = match port.host_ip.as_deref() {
            None | Some("") => Family::of(address).unspecified(),
            Some(text) => match text.parse() {
                Ok(host) if Family::of(host) == Family::of(address) => host,
                _ => continue,
            },
        };

        let backends = BTreeSet::from([Backend {
            address,
            port: port_of_pod,
        }]);
        let route = Route {
            owner: Owner::Node,
            local: backends.clone(),
            backends,
            ..Route::default()
        };
        let protocol = Protocol::parse(port.protocol.as_deref());
        for origin in [Origin::Inside, Origin::Outside] {
            out.insert(
                Frontend {
                    origin,
                    address: host,
                    protocol,
                    port: on_host,
                },
                route.clone(),
            );
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ports_with_a_host_port_are_opened() {
        let ports = json!([
            {"containerPort": 80, "hostPort": 8080},
            {"containerPort": 53, "hostPort": 53, "protocol": "UDP", "hostIP": "127.0.0.1"},
            {"containerPort": 54, "hostPort": 54, "hostIP": "::1"},
            {"containerPort": 443},
        ]);
        let pod = json!({"spec": {"containers": [{"name": "c", "ports": ports}]}});
        let routes = host_ports(
            &serde_json::from_value(pod).unwrap(),
            IpAddr::from([10, 1, 0, 2]),
        );
        let shown = |(frontend, route): (&Frontend, &Route)| {
            let Frontend {
                origin,
                address,
                protocol,
                port,
            } = frontend;
            format!(
                "{origin:?} {address}:{port} {protocol:?} -> {}",
                route.backends.first().unwrap().port
            )
        };

        assert_eq!(
            routes.iter().map(shown).collect::<Vec<_>>(),
            [
                "Inside 0.0.0.0:8080 Tcp -> 80",
                "Inside 127.0.0.1:53 Udp -> 53",
                "Outside 0.0.0.0:8080 Tcp -> 80",
                "Outside 127.0.0.1:53 Udp -> 53",
            ]
        );
    }

    #[test]
    fn an_init_container_takes_no_port_unless_it_is_a_sidecar() {
        for (policy, is_opened) in [(None, false), (Some("Always"), true)] {
            let ports = json!([{"containerPort": 80, "hostPort": 8080}]);
            let init = json!({"name": "i", "restartPolicy": policy, "ports": ports});
            let pod = serde_json::from_value(
                json!({"spec": {"containers": [], "initContainers": [init]}}),
            );

            let routes = host_ports(&pod.unwrap(), IpAddr::from([10, 1, 0, 2]));
            assert_eq!(!routes.is_empty(), is_opened);
        }
    }
}
