//! Sends one HTTP/1.1 request over a connection that the caller has opened.
//!
//! There is no pool: each caller reaches and verifies its server in its own way, some through a node agent's tunnel,
//! and a response may take the connection over.

#![allow(clippy::disallowed_methods, reason = "spawns tasks")]

use axum::body::Body;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// The connection ends with the response's body, or with its upgrade. `peer` names the server in the log.
pub(crate) async fn send_once(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    peer: &'static str,
    request: Request<Body>,
) -> hyper::Result<Response<Incoming>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "connection to {peer} failed");
        }
    });
    sender.send_request(request).await
}
