//! Ingresses and Gateways: which Service answers an HTTP request from outside.
//!
//! [`table`] finds the backend for a host and path, [`gateway`] does so for a Gateway, [`endpoints`] the pods behind it,
//! [`certificates`] the certificate for a host name, and [`forwarding`] says how a request changes on its way. These are
//! pure. `driver` follows the API, and [`server`] moves the bytes.

mod certificates;
pub(crate) mod driver;
mod endpoints;
mod forwarding;
mod gateway;
mod host;
mod server;
pub(crate) mod table;

use std::time::Duration;

use http::uri::Authority;
use http::{HeaderMap, StatusCode};
use kontiki_rules::gateway::Filter;

use super::services::ServiceName;

/// Where requests go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Backend {
    Service {
        name: ServiceName,
        port: Port,
    },
    /// An object of another kind, which nothing here can serve.
    Resource,
}

/// How a request is passed on.
#[derive(Debug)]
pub(crate) struct Forward {
    pub backend: Backend,
    /// Replaces the host that the client has named.
    pub host: Option<Authority>,
    pub filters: Vec<Filter>,
    pub is_grpc: bool,
    /// Until the headers of the response.
    pub timeout: Option<Duration>,
}

impl Forward {
    #[must_use]
    pub(crate) fn to(backend: Backend) -> Self {
        Self { backend, host: None, filters: Vec::new(), is_grpc: false, timeout: None }
    }
}

/// A response of the proxy itself.
#[derive(Debug)]
pub(crate) enum Reply {
    Refuse(StatusCode, &'static str),
    Redirect(StatusCode, Box<HeaderMap>),
}

impl From<table::AmbiguousPath> for Reply {
    fn from(_: table::AmbiguousPath) -> Self {
        Self::Refuse(StatusCode::BAD_REQUEST, "the path has the segment . or ..")
    }
}

/// Refers to a port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Port {
    Number(i32),
    Name(String),
}
