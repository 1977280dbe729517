//! Requests to node agents, which serve the kubelet's API.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use axum::body::Body;
use http::header::{HOST, HeaderValue};
use http::{Request, Response};
use hyper::body::Incoming;
use kontiki_auth::pki::agent_server_name;
use kontiki_connections::GuardedIo;
use kontiki_connections::limits::Limits;
use kontiki_http_client::send_once;
use kontiki_rules::keywords::{Keyword, NodeAddressType};
use kontiki_rules::kubelet::is_kubelet_runtime;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::core_v1;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Backends;
use crate::apiserver::api::ObjectKey;
use crate::limits;

/// Unlike upstream, the servers verify a kubelet's certificate.
const KUBELET_REMEDY: &str = "; a kubelet needs `serverTLSBootstrap: true`, and the approval of its request in `kubectl get csr`";

/// Limits connections to node agents, which share the process' file descriptors with the listeners.
static AGENTS: LazyLock<Arc<Semaphore>> =
    LazyLock::new(|| Arc::new(Semaphore::new(Limits::of_process().open_max)));

impl Backends {
    /// Sends a request to the agent of a node. The URI is a path with a query. The response may
    /// upgrade the connection.
    pub(crate) async fn ask_agent(
        &self,
        node_name: &str,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, ApiError> {
        let address = self.find_agent(node_name).await?;
        let host = HeaderValue::from_str(&address.to_string()).map_err(ApiError::internal)?;
        request.headers_mut().insert(HOST, host);

        // Each request needs a connection to an agent, while a client can send any number on one
        // connection.
        let permit = AGENTS
            .clone()
            .try_acquire_owned()
            .map_err(|_| ApiError::too_many_requests(1))?;

        let what = format!(
            "{} \"https://{address}{}\"",
            request.method(),
            request.uri()
        );
        let sending = self.send_to_agent(node_name, address, request, permit);
        tokio::time::timeout(limits::AGENT_TIMEOUT, sending)
            .await
            .map_err(|_| {
                ApiError::internal(format!(
                    "node {node_name} at {address} did not answer in time"
                ))
            })?
            .map_err(|error| ApiError::internal(format!("{what}: {error}")))
    }

    pub(crate) async fn find_agent(&self, node_name: &str) -> Result<SocketAddr, ApiError> {
        let key = ObjectKey::core("nodes", None, node_name);
        let missing = || {
            ApiError::new(
                500,
                "",
                format!("node {node_name} has not published the address of its agent"),
            )
        };
        agent_address(&self.api.get(key).await?).ok_or_else(missing)
    }

    async fn send_to_agent(
        &self,
        node_name: &str,
        address: SocketAddr,
        request: Request<Body>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Response<Incoming>, Box<dyn std::error::Error + Send + Sync>> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = GuardedIo::new(stream, permit);

        // The certificate is for the node's name, not its address.
        let name = agent_server_name(node_name);
        let is_kubelet = || {
            let node = self.api.cached("nodes", "", node_name);
            node.is_some_and(|node| is_kubelet(&node))
        };

        let mut config = self.agent_tls.get();
        if !self.verifies_kubelets && is_kubelet() {
            let mut unverified = kontiki_tls::unverified::client_config();
            unverified.client_auth_cert_resolver = config.client_auth_cert_resolver.clone();
            config = Arc::new(unverified);
        }

        let tls = kontiki_tls::connect(config, &name, stream).await;
        let remedy = || if is_kubelet() { KUBELET_REMEDY } else { "" };
        let tls = tls.map_err(|error| format!("{error}{}", remedy()))?;

        Ok(send_once(tls, request).await?)
    }
}

pub(crate) fn is_kubelet(node: &Value) -> bool {
    let info = core_v1::Node::of(node).status().node_info();
    is_kubelet_runtime(info.container_runtime_version())
}

/// Address of a node agent's HTTPS server.
pub(crate) fn agent_address(node: &Value) -> Option<SocketAddr> {
    let status = core_v1::Node::of(node).status();
    // The view would read a missing port as 0.
    let endpoint = status.daemon_endpoints().kubelet_endpoint().json();
    let port = u16::try_from(endpoint["Port"].as_u64()?).ok()?;

    let addresses = status.addresses();
    let ip = addresses
        .iter()
        .filter(|a| NodeAddressType::InternalIp.is(a.type_()))
        .chain(addresses)
        .find_map(|a| a.address().parse().ok())?;
    Some(SocketAddr::new(ip, port))
}

/// Percent-encodes a query value, except letters, digits and `-._~:`.
pub(crate) fn escaped(value: &str) -> String {
    #[rustfmt::skip]
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':');
    utf8_percent_encode(value, RESERVED).to_string()
}
