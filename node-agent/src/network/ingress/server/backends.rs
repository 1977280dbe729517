//! Finds where a backend is at this moment, and sends a request there.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::request::Parts;
use http::uri::Scheme;
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use kontiki_rules::ingress::Upstream;
use parking_lot::RwLock;

use super::link::{Link, Tls};
use super::names::Names;
use super::own_ports::OwnPorts;
use super::pods::{Pods, RequestBody};
use crate::limits::INGRESS_PASSES_MAX;
use crate::network::ingress::endpoints::{Endpoints, Protocol, Unavailable, endpoints};
use crate::network::ingress::forwarding::has_unknown_coding;
use crate::network::ingress::isolation::{Isolation, Way};
use crate::network::ingress::{Backend, Reply, TOO_LARGE, aliases};
use crate::network::services::driver::Services;

/// Counts how often a request has left the cluster, since a name may lead back to the proxy (RFC
/// 8586).
const LOOP_HEADER: &str = "cdn-loop";
const LOOP_MARK: &str = "kontiki";

pub(super) struct Backends {
    services: Arc<Services>,
    isolation: Arc<RwLock<Isolation>>,
    pub own_ports: OwnPorts,
    names: Names,
    pods: Pods,
}

#[derive(Debug)]
pub(super) struct Destination {
    /// The addresses are in the order in which they are tried.
    pub addresses: Vec<SocketAddr>,
    pub link: Link,
    pub is_outside: bool,
}

impl Backends {
    pub(super) fn new(services: Arc<Services>, isolation: Arc<RwLock<Isolation>>) -> Self {
        Self {
            services,
            isolation,
            own_ports: OwnPorts::default(),
            names: Names::new(),
            pods: Pods::default(),
        }
    }

    /// Follows ExternalNames and the names of Services.
    pub(super) fn follow(&self, backend: &Backend, cluster_domain: &str) -> Result<Backend, Reply> {
        self.services
            .read(|objects| aliases::follow(objects, backend, cluster_domain))
            .map_err(unavailable)
    }

    /// Finds the addresses of a backend to which the proxy may connect for `namespace`.
    pub(super) async fn locate(
        &self,
        namespace: &str,
        backend: &Backend,
        upstream: &Upstream,
        client: IpAddr,
    ) -> Result<Destination, Reply> {
        let (found, name) = if let Backend::Host { name, port } = backend {
            let addresses = aliases::reachable(self.names.resolve(name, *port).await);
            (
                addresses.map(|addresses| Endpoints {
                    addresses,
                    protocol: Protocol::Http1,
                }),
                Some(name.clone()),
            )
        } else {
            (
                self.services
                    .read(|objects| endpoints(objects, backend, client, rand::random())),
                None,
            )
        };
        let Endpoints {
            addresses,
            protocol,
        } = found.map_err(unavailable)?;
        let addresses = self
            .permitted(namespace, backend, addresses)
            .map_err(unavailable)?;

        let is_outside = name.is_some();
        let link = Link {
            protocol: if upstream.is_grpc {
                Protocol::Http2
            } else {
                protocol
            },
            tls: upstream.is_encrypted.then_some(Tls {
                name,
                is_verified: false,
            }),
            timeouts: upstream.timeouts,
        };
        Ok(Destination {
            addresses,
            link,
            is_outside,
        })
    }

    fn permitted(
        &self,
        namespace: &str,
        backend: &Backend,
        mut addresses: Vec<SocketAddr>,
    ) -> Result<Vec<SocketAddr>, Unavailable> {
        // An endpoint may be on the node: it is a pod on the host network, or an administrator's.
        if matches!(backend, Backend::Host { .. }) {
            addresses.retain(|address| !self.own_ports.is_other_program(*address));
            if addresses.is_empty() {
                return Err("the host name leads to the proxy's own node");
            }
        }

        let way = match backend {
            Backend::Service { name, .. } if name.namespace == namespace => Way::OwnService,
            Backend::Service { .. } | Backend::Host { .. } | Backend::Resource => Way::Name,
        };
        let isolation = self.isolation.read();
        self.services.read(|services| {
            addresses.retain(|address| isolation.allows(services, namespace, *address, way));
        });

        if addresses.is_empty() {
            return Err("NetworkPolicies do not allow the connection to the backend");
        }
        Ok(addresses)
    }

    /// Also returns who has answered.
    pub(super) async fn send(
        &self,
        to: &Destination,
        mut request: Parts,
        body: RequestBody,
    ) -> Result<(Response<Incoming>, SocketAddr), Reply> {
        if to.is_outside {
            let marks = request
                .headers
                .get_all(LOOP_HEADER)
                .iter()
                .filter(|mark| *mark == LOOP_MARK);
            if marks.count() >= INGRESS_PASSES_MAX {
                return Err(Reply::Refuse(
                    StatusCode::LOOP_DETECTED,
                    "the backend's name leads back to this proxy",
                ));
            }
            request
                .headers
                .append(LOOP_HEADER, HeaderValue::from_static(LOOP_MARK));
        }

        if to.link.tls.is_some() && request.uri.scheme().is_some() {
            let mut uri = request.uri.into_parts();
            uri.scheme = Some(Scheme::HTTPS);
            request.uri = Uri::from_parts(uri).expect("invariant: only the scheme has changed");
        }

        let (response, from) = self
            .pods
            .send(&to.addresses, &to.link, Request::from_parts(request, body))
            .await
            .map_err(|failure| {
                tracing::debug!(%failure, ?to, "a request to an Ingress failed");
                if failure.is_too_large() {
                    TOO_LARGE
                } else if failure.is_timeout() {
                    Reply::Refuse(StatusCode::GATEWAY_TIMEOUT, "the backend takes too long")
                } else if failure.is_tls() {
                    Reply::Refuse(
                        StatusCode::BAD_GATEWAY,
                        "the backend has no TLS, or no trusted certificate",
                    )
                } else {
                    Reply::Refuse(StatusCode::BAD_GATEWAY, "the backend does not answer")
                }
            })?;

        if has_unknown_coding(response.headers()) {
            return Err(Reply::Refuse(
                StatusCode::BAD_GATEWAY,
                "the backend's Transfer-Encoding is not chunked",
            ));
        }
        Ok((response, from))
    }
}

fn unavailable(why: Unavailable) -> Reply {
    Reply::Refuse(StatusCode::SERVICE_UNAVAILABLE, why)
}
