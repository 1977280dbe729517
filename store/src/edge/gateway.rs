//! The JSON gateway: every RPC as a POST under `/v3/`.
//!
//! It is an in-process client of this member's gRPC services, so its requests pass the same checks,
//! limits and counters as those over HTTP/2. Messages are translated with the descriptors of the
//! `.proto` files; a new RPC only needs a line in [`table`].

mod answer;
mod deadline;
mod json;
mod stream;
mod table;
#[cfg(test)]
mod tests;
mod websocket;

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Uri};
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use http_body_util::BodyExt;
use kontiki_connections::strangers::Account;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::client::Grpc;
use tonic::metadata::{MetadataKey, MetadataMap, MetadataValue};

use self::deadline::Deadline;
use self::json::{Encoded, Splitter};
use self::table::Call;
use super::redirect;
use crate::io::offload::offload_if;
use crate::mvcc::cost::Heavy;

/// Base64 adds a third; names and quotes add a little more.
const JSON_OVERHEAD: usize = 2;

struct Gateway {
    calls: HashMap<&'static str, Call>,
    grpc: Router,
    /// Limit for the text of one request.
    request_bytes_max: usize,
    /// A permit for each RPC in flight.
    streams: Arc<Semaphore>,
}

/// Serves the gateway over `grpc`, which accepts messages up to `message_bytes_max`. At most
/// `streams_max` RPCs run at a time, because etcd's gateway uses a single HTTP/2 connection;
/// further ones wait.
pub(super) fn routes(grpc: Router, message_bytes_max: usize, streams_max: u32) -> Router {
    let streams = usize::try_from(streams_max)
        .unwrap_or(usize::MAX)
        .min(Semaphore::MAX_PERMITS);
    let gateway = Gateway {
        calls: table::calls(),
        grpc,
        request_bytes_max: JSON_OVERHEAD * message_bytes_max,
        streams: Arc::new(Semaphore::new(streams)),
    };

    let router = Router::new()
        .route("/v3", any(async |uri: Uri| redirect::to("/v3/", &uri)))
        .route("/v3/", any(serve))
        .route("/v3/{*path}", any(serve))
        .route("/v3beta/", any(serve))
        .route("/v3beta/{*path}", any(serve));
    router.with_state(Arc::new(gateway))
}

/// Whether a path is below one of the gateway's prefixes.
pub(super) fn has_path(path: &str) -> bool {
    path.starts_with("/v3/") || path.starts_with("/v3beta/")
}

async fn serve(
    State(gateway): State<Arc<Gateway>>,
    unescaped: Result<Path<String>, PathRejection>,
    request: Request,
) -> Response {
    let path = unescaped.ok().map(|Path(rest)| format!("/v3/{rest}"));
    let Some(call) = path.and_then(|path| gateway.calls.get(path.as_str()).cloned()) else {
        return answer::failure(&Status::not_found("Not Found"));
    };

    if websocket::is_upgrade_request(request.headers()) && (call.streams_in || call.streams_out) {
        return websocket::upgrade(gateway, call, request).await;
    }
    if request.method() != Method::POST {
        return answer::failure(&Status::unimplemented("Method Not Allowed"));
    }

    let (parts, body) = request.into_parts();
    if call.streams_in || call.streams_out {
        return stream::over_http(&gateway, &call, &parts, body).await;
    }

    let mut deadline = Deadline::start(&parts.headers);
    let served = deadline.limit(gateway.unary(&call, &parts, body)).await;
    served
        .flatten()
        .unwrap_or_else(|status| answer::failure(&status))
}

impl Gateway {
    async fn unary(&self, call: &Call, head: &Parts, body: Body) -> Result<Response, Status> {
        let message = self.read_one(call, body).await?;

        let _stream = self
            .streams
            .acquire()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let mut client = self.client();
        let Ok(()) = client.ready().await;

        let request = self.request(head, message);
        // As a stream of one, because receiving the message copies it.
        let (_, mut reply, extensions) = client
            .server_streaming(request, call.path.clone(), Encoded)
            .await?
            .into_parts();

        let receive = async move {
            let message = reply.message().await?;
            // The status is in the trailers.
            reply.trailers().await?;
            message.ok_or_else(|| Status::internal("the response has no message"))
        };
        answer::unary(
            &call.output,
            offload_if(extensions.get::<Heavy>().is_some(), receive).await?,
        )
        .await
    }

    /// Parses the first value in a body and ignores the rest. An empty body is an empty request.
    async fn read_one(&self, call: &Call, mut body: Body) -> Result<Bytes, Status> {
        let mut values = Splitter::new(self.request_bytes_max);
        loop {
            if let Some(value) = values.next()? {
                return json::to_protobuf(&call.input, value).await;
            }
            match body.frame().await {
                Some(Ok(frame)) => {
                    if let Some(piece) = frame.data_ref() {
                        values.push(piece);
                    }
                }
                Some(Err(error)) => return Err(body_failure(error)),
                None => {
                    values.end()?;
                    return Ok(Bytes::new());
                }
            }
        }
    }

    fn client(&self) -> Grpc<Router> {
        // Responses from this member already respect its limits.
        Grpc::new(self.grpc.clone()).max_decoding_message_size(usize::MAX)
    }

    fn request<T>(&self, head: &Parts, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        *request.metadata_mut() = metadata(&head.headers);
        if let Some(account) = head.extensions.get::<Arc<Account>>() {
            request.extensions_mut().insert(account.clone());
        }
        request
    }
}

/// The port gives its own status to a body that has lost its buffer.
fn body_failure(error: axum::Error) -> Status {
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    match causes.find_map(|cause| cause.downcast_ref::<Status>()) {
        Some(status) => status.clone(),
        None => Status::invalid_argument(error.to_string()),
    }
}

const METADATA_PREFIX: &str = "grpc-metadata-";

/// The metadata to forward: the token, and headers marked as metadata.
fn metadata(headers: &HeaderMap) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    // Marks requests from the gateway, even if the client sends no `accept`.
    let accept = headers
        .get("accept")
        .and_then(|accept| accept.to_str().ok()?.parse().ok());
    metadata.insert(
        "grpcgateway-accept",
        accept.unwrap_or_else(|| MetadataValue::from_static("*/*")),
    );

    for (name, value) in headers {
        let name = match name.as_str() {
            "authorization" => "authorization",
            name => match name.strip_prefix(METADATA_PREFIX) {
                // Skip the transport's own headers.
                Some(rest)
                    if !rest.starts_with("grpc") && rest != "content-type" && rest != "te" =>
                {
                    rest
                }
                _ => continue,
            },
        };

        let key = MetadataKey::from_bytes(name.as_bytes());
        let value = value.to_str().ok().and_then(|value| value.parse().ok());
        if let (Ok(key), Some(value)) = (key, value) {
            metadata.append(key, value);
        }
    }
    metadata
}
