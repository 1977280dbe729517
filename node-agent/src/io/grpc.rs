//! Calls the gRPC services that CSI drivers, DRA drivers and device plugins offer on Unix sockets.
//!
//! Each call has its own connection, because plugins restart.

use std::path::Path;
use std::time::Duration;

use http::uri::PathAndQuery;
use kontiki_http_client::chain;
use prost::Message;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct CallError {
    pub code: Code,
    pub message: String,
}

pub(crate) async fn call<T: Message + Default + 'static>(
    socket: &Path,
    service: &str,
    method: &str,
    request: impl Message + 'static,
    timeout: Duration,
) -> Result<T, CallError> {
    let mut request = Request::new(request);
    request.set_timeout(timeout);

    let response = connect(socket)
        .await?
        .unary(request, path(service, method), ProstCodec::default())
        .await;
    response
        .map(Response::into_inner)
        .map_err(|status| failure(method, &status))
}

/// Calls a method that takes an empty message and returns a stream.
pub(crate) async fn stream<T: Message + Default + 'static>(
    socket: &Path,
    service: &str,
    method: &str,
) -> Result<Streaming<T>, CallError> {
    let mut client = connect(socket).await?;
    let response = client
        .server_streaming(
            Request::new(()),
            path(service, method),
            ProstCodec::default(),
        )
        .await;
    response
        .map(Response::into_inner)
        .map_err(|status| failure(method, &status))
}

async fn connect(socket: &Path) -> Result<Grpc<Channel>, CallError> {
    let unreachable = |error: tonic::transport::Error| CallError {
        code: Code::Unavailable,
        message: format!("cannot connect to {}: {}", socket.display(), chain(&error)),
    };

    let endpoint =
        Endpoint::from_shared(format!("unix://{}", socket.display())).map_err(unreachable)?;
    let mut client = Grpc::new(endpoint.connect().await.map_err(unreachable)?);
    client.ready().await.map_err(unreachable)?;
    Ok(client)
}

fn path(service: &str, method: &str) -> PathAndQuery {
    format!("{service}/{method}")
        .parse()
        .expect("invariant: method names are valid paths")
}

/// Describes a failed call in the words of Go's gRPC library.
pub(crate) fn failure(method: &str, status: &Status) -> CallError {
    let code = status.code();
    let message = format!(
        "{method}: rpc error: code = {code:?} desc = {}",
        status.message()
    );
    CallError { code, message }
}
