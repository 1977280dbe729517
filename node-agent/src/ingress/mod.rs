//! Ingresses: which Service answers an HTTP request from outside.
//!
//! [`table`] finds the backend for a host and path, [`endpoints`] the pods behind it, [`certificates`] the certificate for
//! a host name, and [`forwarding`] says how a request changes on its way. All of it is pure; [`io::ingress`](crate::io::ingress)
//! moves the bytes, and [`agent`](crate::agent) follows the API.

pub mod certificates;
pub mod endpoints;
pub mod forwarding;
pub mod host;
pub mod table;

use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt as _;

use crate::services::ServiceName;

/// Where requests go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Backend {
    Service {
        name: ServiceName,
        port: Port,
    },
    /// An object of another kind, which nothing here can serve.
    Resource,
}

/// Refers to a port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Port {
    Number(i32),
    Name(String),
}

/// The oldest first. Of equal claims, that of the oldest Ingress counts, so that nobody can take over those of others.
fn by_age<'a>(ingresses: impl IntoIterator<Item = &'a Ingress>) -> Vec<&'a Ingress> {
    let mut ingresses: Vec<&Ingress> = ingresses.into_iter().collect();
    let created = |ingress: &Ingress| ingress.creation_timestamp().map(|created| created.0);
    ingresses.sort_by_cached_key(|ingress| (created(ingress), ingress.namespace(), ingress.name_any()));
    ingresses
}
