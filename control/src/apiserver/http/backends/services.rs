//! Finds a server behind a Service, for proxies, webhooks and aggregated APIs.
//!
//! Anybody who may write a Service or its endpoints can make them name any host. So
//! [`Backends::pod_of_service`], which `services/proxy` uses, leads only to pods.
//! [`Backends::server_of_service`] leads anywhere, but only administrators can configure what uses
//! it.

#![allow(clippy::disallowed_methods)]

use std::net::IpAddr;

use kontiki_kinds::catalog::kind;
use kontiki_kinds::catalog::selector::{FieldSelector, LabelSelector};
use kontiki_rules::keywords::{Keyword, KindName, ServiceType};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1, discovery_v1};
use rand::seq::IndexedRandom as _;
use serde_json::Value;

use super::Backends;
use crate::apiserver::api::{ObjectKey, core_kind};
use crate::apiserver::watch_cache::Filter;

/// The label by which an EndpointSlice belongs to a Service.
pub(crate) const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// What listens on a port of a Service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Server {
    /// A pod, by name, in the namespace of the Service.
    Pod(String),
    /// A DNS name or an address.
    Host(String),
}

impl Backends {
    /// A random ready pod of a Service, and its port. `port` is the name or the number of the
    /// Service's.
    pub(crate) async fn pod_of_service(
        &self,
        key: ObjectKey<'_>,
        port: &str,
    ) -> Result<(Value, u16), ApiError> {
        let service = self.api.get(key).await?;
        let pods = self
            .endpoints(&service, port)
            .await?
            .into_iter()
            .filter_map(|(server, port)| match server {
                Server::Pod(name) => Some((name, port)),
                Server::Host(_) => None,
            });
        let (name, port) = random(&pods.collect::<Vec<_>>(), key.name)?;

        let pod = ObjectKey {
            kind: core_kind("pods"),
            name: &name,
            ..key
        };
        Ok((self.api.get(pod).await?, port))
    }

    /// The external name or a random ready endpoint of a Service, and its port.
    pub(crate) async fn server_of_service(
        &self,
        key: ObjectKey<'_>,
        port: u16,
    ) -> Result<(Server, u16), ApiError> {
        // The cache may be stale, so only the store can refuse.
        let cache = self.api.cache(key.kind);
        let cache_key = format!("{}/{}", key.namespace.unwrap_or_default(), key.name);
        if let Some(entry) = cache.get(&cache_key)
            && let Ok(found) = self.server_of(&cache.parsed(&entry), port).await
        {
            return Ok(found);
        }
        self.server_of(&self.api.get(key).await?, port).await
    }

    async fn server_of(&self, service: &Value, port: u16) -> Result<(Server, u16), ApiError> {
        let spec = core_v1::Service::of(service).spec();
        if ServiceType::ExternalName.is(spec.type_()) {
            return Ok((Server::Host(spec.external_name().to_owned()), port));
        }

        random(
            &self.endpoints(service, &port.to_string()).await?,
            typed::metadata(service).name(),
        )
    }

    async fn endpoints(&self, service: &Value, port: &str) -> Result<Vec<(Server, u16)>, ApiError> {
        let namespace = typed::metadata(service).namespace();
        let name = typed::metadata(service).name();
        // EndpointSlices know a Service's port only by its name.
        let port_name = match port.parse::<i64>() {
            Err(_) => port,
            Ok(number) => {
                let ports = core_v1::Service::of(service).spec().ports();
                let found = ports.iter().find(|port| port.port() == number);
                let why = || {
                    unavailable(format!(
                        "no service port {number} found for service {name:?}"
                    ))
                };
                found.ok_or_else(why)?.name()
            }
        };

        let cache = self.api.cache(kind("discovery.k8s.io", "endpointslices"));
        cache.wait_ready().await?;
        let labels = LabelSelector::parse(&format!("{SERVICE_NAME_LABEL}={name}"))?;
        let filter = Filter {
            namespace: Some(namespace),
            labels: &labels,
            fields: &FieldSelector::default(),
        };

        let slices = cache.snapshot(&filter, "", 0).items;
        Ok(slices
            .iter()
            .flat_map(|slice| ready_endpoints(&cache.parsed(slice), port_name))
            .collect())
    }
}

fn ready_endpoints(slice: &Value, port_name: &str) -> Vec<(Server, u16)> {
    let slice = discovery_v1::EndpointSlice::of(slice);
    let mut ports = slice.ports().iter();
    let port = ports.find(|port| port.name().unwrap_or_default() == port_name);
    let Some(port) = port.and_then(|port| u16::try_from(port.port()?).ok()) else {
        return Vec::new();
    };

    let server = |endpoint: discovery_v1::Endpoint<'_>| {
        let target = endpoint.target_ref();
        if KindName::Pod.is(target.kind())
            && ["", slice.metadata().namespace()].contains(&target.namespace())
        {
            return Some(Server::Pod(target.name().to_owned()));
        }
        // Services do not route to the names in slices of the type FQDN either.
        let address: IpAddr = endpoint.addresses().first()?.parse().ok()?;
        Some(Server::Host(address.to_string()))
    };

    // An endpoint without the condition counts as ready.
    slice
        .endpoints()
        .iter()
        .filter(|endpoint| endpoint.conditions().ready() != Some(false))
        .filter_map(server)
        .map(|server| (server, port))
        .collect()
}

fn random<T: Clone>(endpoints: &[T], service: &str) -> Result<T, ApiError> {
    let chosen = endpoints.choose(&mut rand::rng()).cloned();
    chosen.ok_or_else(|| unavailable(format!("no endpoints available for service {service:?}")))
}

fn unavailable(why: String) -> ApiError {
    ApiError::new(503, "ServiceUnavailable", why)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn endpoints_are_ready_pods_of_the_namespace_or_addresses() {
        let pod = |namespace: &str| json!({"kind": "Pod", "namespace": namespace, "name": "web"});
        let slice = json!({
            "metadata": {"namespace": "own"},
            "ports": [{"name": "http", "port": 80}, {"name": "https", "port": 443}],
            "endpoints": [
                {"addresses": ["10.0.0.1"], "targetRef": pod("own")},
                {"addresses": ["10.0.0.2"], "targetRef": pod("other")},
                {"addresses": ["10.0.0.3"], "conditions": {"ready": false}},
                {"addresses": ["localhost.example"]},
            ],
        });
        let expected = [
            (Server::Pod("web".to_owned()), 443),
            (Server::Host("10.0.0.2".to_owned()), 443),
        ];

        assert_eq!(ready_endpoints(&slice, "https"), expected);
        assert_eq!(ready_endpoints(&slice, ""), []);
    }
}
