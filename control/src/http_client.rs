//! Speaks HTTP/1.1 over a connection that the caller has opened.
//!
//! Each caller reaches and verifies its server in its own way, some through a node agent's tunnel,
//! and a response may take the connection over.

#![allow(clippy::disallowed_methods, reason = "spawns tasks")]

use axum::body::Body;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// The connection ends with the response's body, or with its upgrade. `peer` names the server in
/// the log.
pub(crate) async fn send_once(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    peer: &'static str,
    request: Request<Body>,
) -> hyper::Result<Response<Incoming>> {
    handshake(stream, peer).await?.send_request(request).await
}

/// The connection ends once the result is dropped and the last response has ended.
pub(crate) async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    peer: &'static str,
) -> hyper::Result<SendRequest<Body>> {
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "connection to {peer} failed");
        }
    });
    Ok(sender)
}
