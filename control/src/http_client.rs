//! How the control plane opens HTTP connections: to outside servers, and inside the cluster.

#![allow(clippy::disallowed_methods, reason = "spawns tasks")]

use std::sync::{Arc, LazyLock};

use axum::body::Body;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kontiki_http_client::{Connector, Proxies};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};

/// For a webhook or an identity provider at a URL. As in Kubernetes, `HTTPS_PROXY` applies. It may be
/// meant only for pulls, so a server that the proxy does not reach is tried directly.
pub(crate) fn to_outside(tls: ClientConfig) -> Connector {
    static PROXIES: LazyLock<Arc<Proxies>> = LazyLock::new(|| Proxies::from_environment().into());

    let tls = Arc::new(tls);
    Connector::new(tls.clone(), tls, PROXIES.clone()).falling_back()
}

/// Sends one request to a node agent, a pod or another server, each of which its caller reaches and
/// verifies in its own way.
///
/// The connection ends with the response's body, or with its upgrade. `peer` names the server in
/// the log.
pub(crate) async fn send_once(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    peer: &'static str,
    request: Request<Body>,
) -> hyper::Result<Response<Incoming>> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "connection to {peer} failed");
        }
    });

    sender.send_request(request).await
}
