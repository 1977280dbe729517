//! Asks servers and other nodes whether the cluster goes on without this node.
//!
//! A node that is cut off from the servers cannot tell that from their outage. Another node that
//! still renews its Lease can.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::StatusCode;
use http::response::Parts;
use http_body_util::Empty;
use kontiki_http_client::{Client, Connector, Pooling};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::limits::DATA_PLANE_PROBE_TIMEOUT;
use crate::runtime::lease;

/// Whether a server is ready, and another node can serve this one's clients.
pub(super) async fn can_others_serve(
    agents: &[SocketAddr],
    servers: &BTreeSet<SocketAddr>,
) -> bool {
    any(agents.iter().copied().map(may_have_agent)).await
        && any(servers.iter().copied().map(is_ready)).await
}

pub(super) async fn has_another_lease(agents: &[SocketAddr]) -> bool {
    any(agents.iter().copied().map(has_lease)).await
}

async fn any(probes: impl Iterator<Item = impl Future<Output = bool>>) -> bool {
    let probes: FuturesUnordered<_> = probes.collect();
    probes.any(std::future::ready).await
}

/// Keeps all nodes serving when all agents have ended or hang. A port that cannot be reached proves
/// nothing, because firewalls need not let nodes reach it.
async fn may_have_agent(agent: SocketAddr) -> bool {
    match timeout(DATA_PLANE_PROBE_TIMEOUT, TcpStream::connect(agent)).await {
        // The kernel also accepts for an agent that hangs. Any response will do, such as 401.
        Ok(Ok(_)) => head_of(agent, "/healthz").await.is_some(),
        Ok(Err(error)) => error.kind() != ErrorKind::ConnectionRefused,
        Err(_) => true,
    }
}

async fn has_lease(agent: SocketAddr) -> bool {
    let head = head_of(agent, "/healthz").await;
    head.is_some_and(|head| head.headers.contains_key(lease::HEADER))
}

async fn is_ready(server: SocketAddr) -> bool {
    // A server without anonymous access shows only that it runs.
    let signs = [
        StatusCode::OK,
        StatusCode::UNAUTHORIZED,
        StatusCode::FORBIDDEN,
    ];
    let head = head_of(server, "/readyz").await;
    head.is_some_and(|head| signs.contains(&head.status))
}

/// The data plane has no certificates, and its request reveals nothing.
async fn head_of(address: SocketAddr, path: &str) -> Option<Parts> {
    let client = Client::new(Connector::unverified(), Pooling::NONE);
    let request = http::Request::get(format!("https://{address}{path}"));
    let response = client.send(request.body(Empty::<Bytes>::new()).ok()?);

    let response = timeout(DATA_PLANE_PROBE_TIMEOUT, response).await;
    Some(response.ok()?.ok()?.into_parts().0)
}
