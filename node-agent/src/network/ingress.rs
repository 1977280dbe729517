//! Ingresses and Gateways: which Service answers an HTTP request from outside.
//!
//! [`table`] finds the rule for a host and [`path`], [`gateway`] does so for a Gateway,
//! [`endpoints`] and [`aliases`] find who is behind it, [`certificates`] the certificate for a host
//! name, and [`forwarding`] says how a request changes on its way. [`visit`], [`passwords`],
//! [`external_auth`] and [`affinity`] do what annotations ask for. [`isolation`] and [`frontends`]
//! say where the proxy may connect. These are pure. `driver` follows the API, and [`server`] moves
//! the bytes.

mod affinity;
mod aliases;
pub(crate) mod certificates;
pub(crate) mod driver;
mod endpoints;
mod external_auth;
mod forwarding;
mod frontends;
pub(crate) mod gateway;
mod host;
pub(crate) mod isolation;
pub(crate) mod ownership;
pub(crate) mod passwords;
pub(crate) mod path;
pub(crate) mod request_lines;
pub(crate) mod server;
pub(crate) mod table;
pub(crate) mod trusted;
mod visit;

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
    /// What an ExternalName or a URL names.
    Host {
        name: String,
        port: u16,
    },
    /// An object of another kind, which nothing here can serve.
    Resource,
}

/// How a request to a Gateway is passed on.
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

/// A response of the proxy itself.
#[derive(Debug)]
pub(crate) enum Reply {
    Refuse(StatusCode, &'static str),
    /// The authentication service has neither admitted nor refused the client.
    Undecided(&'static str),
    /// The headers of this reply say all, as those of a redirect do.
    Empty(StatusCode, Box<HeaderMap>),
}

const TOO_LARGE: Reply = Reply::Refuse(
    StatusCode::PAYLOAD_TOO_LARGE,
    "the body is larger than the Ingress allows",
);
const INVALID_URL: Reply = Reply::Refuse(
    StatusCode::INTERNAL_SERVER_ERROR,
    "an annotation produces an invalid URL",
);

impl From<path::AmbiguousPath> for Reply {
    fn from(path::AmbiguousPath(why): path::AmbiguousPath) -> Self {
        Self::Refuse(StatusCode::BAD_REQUEST, why)
    }
}

/// Refers to a port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Port {
    Number(i32),
    Name(String),
}
