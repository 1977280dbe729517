//! etcd's `/members` and `/version` pages and Kontiki's `/status`, served over HTTP on the peer
//! port.
//!
//! The first bytes of a connection tell HTTP from the peer protocol. `/version` is public; the
//! others require a member's certificate. [`Service`] provides the contents.

use std::convert::Infallible;
use std::future::ready;
use std::io::Cursor;
use std::sync::Arc;

use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto;
use kontiki_connections::Connection;
use kontiki_connections::strangers::{Account, Inbound};
use tokio::io::AsyncReadExt;

use super::Service;
use super::handshake::OPENING;
use crate::io::network::Stream;
use crate::io::time::timeout;
use crate::limits::PEER_PAGES_TIME;

/// Whether the first bytes are those of an HTTP/1 GET, or of HTTP/2, which clients may negotiate
/// over TLS.
pub(super) fn is_http(opening: &[u8; OPENING]) -> bool {
    opening.starts_with(b"GET ") || opening == b"PRI * HT"
}

/// Serves a connection whose first bytes, `opening`, have been read.
pub(super) async fn serve(
    opening: [u8; OPENING],
    stream: Box<dyn Stream>,
    from: &str,
    service: Arc<dyn Service>,
    account: Arc<Account>,
    is_certified: bool,
) {
    let (read, write) = tokio::io::split(stream);
    let stream = tokio::io::join(Cursor::new(opening).chain(read), write);
    let connection = connection(Box::new(stream), service, &account, is_certified);
    match timeout(PEER_PAGES_TIME, account.run(connection)).await {
        Ok(None | Some(Ok(()))) => {}
        Ok(Some(Err(error))) => {
            tracing::debug!(from, %error, "HTTP connection to the peer port failed");
        }
        Err(_) => tracing::debug!(from, "HTTP connection to the peer port timed out"),
    }
}

fn connection(
    stream: Box<dyn Stream>,
    service: Arc<dyn Service>,
    account: &Arc<Account>,
    is_certified: bool,
) -> Connection {
    let answer = service_fn(move |request: Request<Inbound<Incoming>>| {
        ready(Ok::<_, Infallible>(answer(
            &request,
            &*service,
            is_certified,
        )))
    });
    let builder = auto::Builder::new(TokioExecutor::new());
    Connection::new(
        &builder,
        account.below_http(stream),
        account.above_http(answer),
    )
}

fn answer(
    request: &Request<Inbound<Incoming>>,
    service: &dyn Service,
    is_certified: bool,
) -> Response<String> {
    if *request.method() != Method::GET {
        let mut refusal = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
        refusal
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET"));
        return refusal;
    }

    if !is_certified && matches!(request.uri().path(), "/members" | "/status") {
        return text(
            StatusCode::FORBIDDEN,
            "the member list requires mutual TLS\n",
        );
    }

    service
        .page(request.uri().path())
        .unwrap_or_else(|| text(StatusCode::NOT_FOUND, "404 page not found\n"))
}

fn text(status: StatusCode, body: &str) -> Response<String> {
    let mut response = Response::new(body.to_owned());
    *response.status_mut() = status;
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}
