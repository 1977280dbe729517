//! `pods/proxy`, `services/proxy` and `nodes/proxy`: forwards HTTP requests into the cluster.
//!
//! [`location`] decides where a request goes, and [`html`] keeps the links of web pages working.

mod html;
mod location;

use axum::body::Body;
use http::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderMap,
    HeaderName, HeaderValue, LOCATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use http::uri::PathAndQuery;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use kontiki_http_client::{Io, send_once};
use kontiki_kinds::admission::Operation;
use kontiki_kinds::catalog::addresses::endpoint_error;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::core_v1;
use kontiki_tls::unverified;
use rustls_pki_types::ServerName;
use serde_json::{Value, json};

use self::location::{Links, Target};
use super::Resources;
use super::connect::is_upgrade;
use crate::apiserver::api::ObjectKey;
use crate::apiserver::http::backends::agents;
use crate::apiserver::http::backends::pod_stream::{unanswered, unreachable};
use crate::apiserver::http::{Call, HandlerResult};
use crate::limits;

/// Headers that concern only one connection.
static HOP_HEADERS: [HeaderName; 7] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// A server in the cluster.
enum Backend {
    /// The agent of a node itself.
    Agent { node: String },
    Node {
        address: std::net::SocketAddr,
        is_https: bool,
    },
    Pod {
        node: String,
        namespace: String,
        name: String,
        port: u16,
        is_https: bool,
    },
}

impl Resources {
    pub(crate) async fn proxy(&self, call: &Call, key: ObjectKey<'_>, body: Body) -> HandlerResult {
        let (prefix, path) = location::split(call.uri.path(), key.kind.namespaced);
        let mut options = json!({"path": path});
        self.admit_request(call, Operation::Connect, key, "proxy", &mut options)
            .await?;

        let is_upgrade = is_upgrade(&call.headers);
        // Relative links resolve correctly only with a trailing slash.
        if path.is_empty() && !is_upgrade && matches!(call.method, Method::GET | Method::HEAD) {
            return redirect(prefix, call.uri.query());
        }

        let backend = self.backend(key).await?;

        let path = options["path"]
            .as_str()
            .filter(|path| !path.is_empty())
            .unwrap_or("/");
        let uri = call
            .uri
            .query()
            .map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
        let uri: PathAndQuery = uri
            .parse()
            .map_err(|error| ApiError::bad_request(format!("invalid path: {error}")))?;

        let host = call.host();
        let mut request = Request::builder()
            .method(&call.method)
            .uri(uri)
            .body(body)
            .map_err(ApiError::internal)?;
        *request.headers_mut() =
            forwarded(&call.headers, host, &format!("{prefix}{path}"), is_upgrade);

        let (response, address) = self.send(backend, request).await?;
        let links = Links {
            prefix: prefix.to_owned(),
            hosts: vec![address, host.to_owned()],
        };
        respond(response, &links).await
    }

    async fn send(
        &self,
        backend: Backend,
        request: Request<Body>,
    ) -> Result<(Response<Incoming>, String), ApiError> {
        match backend {
            Backend::Agent { node } => Ok((
                self.backends.ask_agent(&node, request).await?,
                String::new(),
            )),
            Backend::Node { address, is_https } => {
                let connecting = tokio::time::timeout(
                    limits::AGENT_TIMEOUT,
                    tokio::net::TcpStream::connect(address),
                );
                let stream = connecting
                    .await
                    .map_err(unreachable)?
                    .map_err(unreachable)?;
                let response = exchange(stream, is_https, request).await?;
                Ok((response, address.to_string()))
            }
            Backend::Pod {
                node,
                namespace,
                name,
                port,
                is_https,
            } => {
                let stream = self
                    .backends
                    .pod_stream(&node, &namespace, &name, port)
                    .await?;
                let response = exchange(stream, is_https, request).await?;
                Ok((response, format!("{name}:{port}")))
            }
        }
    }

    async fn backend(&self, key: ObjectKey<'_>) -> Result<Backend, ApiError> {
        let singular = &key.kind.singular;
        let invalid =
            || ApiError::bad_request(format!("invalid {singular} request {:?}", key.name));
        let target = Target::parse(key.name).ok_or_else(invalid)?;
        let named = ObjectKey {
            name: target.name,
            ..key
        };

        match key.kind.resource.as_str() {
            "nodes" => {
                let node = self.api.get(named).await?;
                let agent = agents::agent_address(&node)
                    .ok_or_else(|| ApiError::bad_request("no addresses for hostname"))?;
                match target.port {
                    port if port.is_empty() || port == agent.port().to_string() => {
                        Ok(Backend::Agent {
                            node: target.name.to_owned(),
                        })
                    }
                    // The node chooses its address, and only its agent has to prove who it is.
                    _ if endpoint_error(agent.ip()).is_some() => {
                        Err(ApiError::bad_request("address not allowed"))
                    }
                    port => {
                        let port = port.parse().map_err(|_| invalid())?;
                        let address = std::net::SocketAddr::new(agent.ip(), port);
                        Ok(Backend::Node {
                            address,
                            is_https: target.is_https,
                        })
                    }
                }
            }
            "services" => {
                let (pod, port) = self.backends.pod_of_service(named, target.port).await?;
                pod_backend(&pod, port, target.is_https)
            }
            _ => {
                let pod = self.api.get(named).await?;
                let port = match target.port {
                    "" => first_port(&pod).unwrap_or(if target.is_https { 443 } else { 80 }),
                    port => port.parse().map_err(|_| invalid())?,
                };
                pod_backend(&pod, port, target.is_https)
            }
        }
    }
}

fn first_port(pod: &Value) -> Option<u16> {
    let containers = core_v1::Pod::of(pod).spec().containers();
    let port = containers
        .iter()
        .find_map(|container| container.ports().iter().next())?;
    u16::try_from(port.container_port()).ok()
}

fn pod_backend(pod: &Value, port: u16, is_https: bool) -> Result<Backend, ApiError> {
    let pod = core_v1::Pod::of(pod);
    if pod.status().pod_ip().is_empty() {
        return Err(ApiError::bad_request("address not allowed"));
    }

    Ok(Backend::Pod {
        node: pod.spec().node_name().to_owned(),
        namespace: pod.metadata().namespace().to_owned(),
        name: pod.metadata().name().to_owned(),
        port,
        is_https,
    })
}

/// Relative links of a page need the slash.
fn redirect(prefix: &str, query: Option<&str>) -> HandlerResult {
    let to = query.map_or_else(
        || format!("{prefix}/"),
        |query| format!("{prefix}/?{query}"),
    );
    let response = Response::builder()
        .status(StatusCode::MOVED_PERMANENTLY)
        .header(LOCATION, to.as_bytes());
    response.body(Body::empty()).map_err(ApiError::internal)
}

/// The request's headers without what is meant for this server: the connection and the user's
/// credentials.
fn forwarded(headers: &HeaderMap, host: &str, uri: &str, is_upgrade: bool) -> HeaderMap {
    let mut headers = headers.clone();
    // Otherwise a page might arrive compressed, and its links could not be rewritten.
    headers.remove(ACCEPT_ENCODING);
    headers.remove(AUTHORIZATION);
    let impersonation: Vec<HeaderName> = headers
        .keys()
        .filter(|name| name.as_str().starts_with("impersonate-"))
        .cloned()
        .collect();
    for name in impersonation {
        headers.remove(name);
    }

    for name in HOP_HEADERS
        .iter()
        .filter(|name| !is_upgrade || !matches!(**name, CONNECTION | UPGRADE))
    {
        headers.remove(name);
    }

    for (name, value) in [
        (HOST, host),
        (HeaderName::from_static("x-forwarded-uri"), uri),
    ] {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            headers.insert(name, value);
        }
    }
    headers
}

/// Sends a request over a new connection.
async fn exchange(
    stream: impl Io + 'static,
    is_https: bool,
    request: Request<Body>,
) -> Result<Response<Incoming>, ApiError> {
    // As in Kubernetes, certificates are not verified: no authority signs them for an address in
    // the cluster. Servers get no name, as from a client that knows only their address.
    let name = ServerName::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
    let sent = if is_https {
        let stream = unverified::connect(stream, name).await;
        send_once(stream.map_err(unreachable)?, request).await
    } else {
        send_once(stream, request).await
    };
    sent.map_err(unanswered)
}

/// The backend's response, with links that lead through the proxy.
async fn respond(response: Response<Incoming>, links: &Links) -> HandlerResult {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response.map(Body::new));
    }

    let (mut parts, body) = response.into_parts();
    for name in &HOP_HEADERS {
        parts.headers.remove(name);
    }
    if let Some(to) = parts.headers.get(LOCATION).and_then(|to| to.to_str().ok())
        && let Ok(to) = HeaderValue::from_bytes(links.rewrite(to).as_bytes())
    {
        parts.headers.insert(LOCATION, to);
        return Ok(Response::from_parts(parts, Body::new(body)));
    }

    let header = |name| {
        parts
            .headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
            .unwrap_or_default()
    };
    let is_page = header(CONTENT_TYPE)
        .split(';')
        .next()
        .is_some_and(|kind| kind.trim() == "text/html");
    let length = header(CONTENT_LENGTH).parse().unwrap_or(0);
    if !is_page || length > limits::PROXIED_PAGE_SIZE_MAX {
        return Ok(Response::from_parts(parts, Body::new(body)));
    }

    let page = Limited::new(body, limits::PROXIED_PAGE_SIZE_MAX)
        .collect()
        .await
        .map_err(unanswered)?
        .to_bytes();
    let page = match std::str::from_utf8(&page) {
        Ok(text) => html::rewrite(text, |link| links.rewrite(link)).into(),
        Err(_) => page,
    };
    parts.headers.remove(CONTENT_LENGTH);
    Ok(Response::from_parts(parts, Body::from(page)))
}
