//! The client of `grpc.health.v1.Health/Check`, for probes.
//!
//! The messages are those of `tonic-health`, but the call is made with hyper: tonic's client panics
//! on a `grpc-status-details-bin` that is not base64, which any pod can send, and its errors are
//! not worded as Go's.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http::{HeaderMap, Request};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::api::core::v1::GRPCAction;
use kontiki_http_client::dial_error;
use prost::Message as _;
use tokio::net::TcpStream;
use tonic::{Code, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::http_probe::{authority, user_agent};
use crate::io::grpc;
use crate::limits::HEALTH_RESPONSE_BYTES_MAX;

/// Why a probe did not succeed. The text is the message of the Event, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    #[error("invalid port: {0}")]
    Port(i32),
    #[error(
        "timeout: failed to connect service \"{authority}\" within {seconds}s: context deadline \
         exceeded"
    )]
    ConnectTimeout { authority: String, seconds: u64 },
    #[error("error: failed to connect service at \"{authority}\": {}", dial_error(.authority, .cause))]
    Connect { authority: String, cause: io::Error },
    #[error("timeout: health rpc did not complete within {seconds}s")]
    CallTimeout { seconds: u64 },
    #[error(
        "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {0}"
    )]
    Unimplemented(String),
    #[error("{}", .0.message)]
    Call(grpc::CallError),
    #[error("service unhealthy (responded with \"{0}\")")]
    Unhealthy(String),
}

/// Succeeds if the service is serving.
pub(crate) async fn check(
    action: &GRPCAction,
    pod_ip: &str,
    timeout: Duration,
) -> Result<(), CheckError> {
    let port = u16::try_from(action.port).map_err(|_| CheckError::Port(action.port))?;
    let authority = authority(pod_ip, port);
    let seconds = timeout.as_secs();

    let connecting = tokio::time::timeout(timeout, TcpStream::connect((pod_ip, port))).await;
    let stream = match connecting {
        Ok(Ok(stream)) => stream,
        Ok(Err(cause)) => return Err(CheckError::Connect { authority, cause }),
        Err(_) => return Err(CheckError::ConnectTimeout { authority, seconds }),
    };

    let service = action.service.as_deref().unwrap_or_default();
    let call = tokio::time::timeout(timeout, call(stream, &authority, service)).await;
    let status = call.map_err(|_| CheckError::CallTimeout { seconds })?;
    verdict(status, seconds)
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

fn verdict(response: Result<i32, Status>, timeout_s: u64) -> Result<(), CheckError> {
    match response {
        Ok(status) if status == i32::from(ServingStatus::Serving) => Ok(()),
        Ok(status) => {
            let name = ServingStatus::try_from(status).map(|known| known.as_str_name().to_owned());
            let name = name.unwrap_or_else(|_| status.to_string());
            Err(CheckError::Unhealthy(name))
        }
        Err(status) => Err(match status.code() {
            Code::Unimplemented => CheckError::Unimplemented(status.message().to_owned()),
            Code::DeadlineExceeded => CheckError::CallTimeout { seconds: timeout_s },
            _ => CheckError::Call(grpc::failure("error: health rpc probe failed", &status)),
        }),
    }
}

async fn call(stream: TcpStream, authority: &str, service: &str) -> Result<i32, Status> {
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .map_err(unavailable)?;
    let request = Request::post(format!("http://{authority}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", user_agent("probe"))
        .body(Full::new(encode(service)))
        .map_err(unavailable)?;

    let exchange = async {
        let (head, body) = sender
            .send_request(request)
            .await
            .map_err(unavailable)?
            .into_parts();
        if !head.status.is_success() {
            return Err(unavailable(format!(
                "unexpected HTTP status code received from server: {}",
                head.status
            )));
        }
        // A response without a message has its status in the headers.
        status_of(&head.headers)?;

        let body = Limited::new(body, HEALTH_RESPONSE_BYTES_MAX)
            .collect()
            .await;
        let body = body.map_err(unavailable)?;
        if let Some(trailers) = body.trailers() {
            status_of(trailers)?;
        }
        decode(body.to_bytes()).ok_or_else(|| Status::internal("malformed health response"))
    };

    tokio::pin!(exchange);
    // The connection makes progress only while it is polled.
    tokio::select! {
        status = &mut exchange => status,
        // The server may close the connection right after its response.
        _ = connection => exchange.await,
    }
}

fn status_of(headers: &HeaderMap) -> Result<(), Status> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match text("grpc-status") {
        None | Some("0") => Ok(()),
        Some(code) => Err(Status::new(
            Code::from_bytes(code.as_bytes()),
            text("grpc-message").unwrap_or_default(),
        )),
    }
}

/// A `HealthCheckRequest` with the prefix of gRPC: no compression, and the length.
fn encode(service: &str) -> Bytes {
    let message = HealthCheckRequest {
        service: service.to_owned(),
    }
    .encode_to_vec();

    let mut frame = BytesMut::with_capacity(message.len() + 5);
    frame.put_u8(0);
    frame.put_u32(
        u32::try_from(message.len()).expect("invariant: the API limits the size of a pod"),
    );
    frame.put_slice(&message);
    frame.freeze()
}

/// The status in a `HealthCheckResponse`.
fn decode(mut frame: Bytes) -> Option<i32> {
    if frame.remaining() < 5 || frame.get_u8() != 0 {
        return None;
    }
    let length = usize::try_from(frame.get_u32()).ok()?;
    Some(
        HealthCheckResponse::decode(frame.get(..length)?)
            .ok()?
            .status,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_encoded_as_protobuf_with_a_length_prefix() {
        assert_eq!(&encode("")[..], [0, 0, 0, 0, 0]);
        assert_eq!(&encode("ab")[..], [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']);
        let long = encode(&"x".repeat(300));
        assert_eq!(long[4..8], [47, 0x0a, 0xac, 0x02]);

        let rows: [(&[u8], Option<i32>); 6] = [
            (&[0, 0, 0, 0, 0], Some(0)),
            (&[0, 0, 0, 0, 2, 8, 1], Some(1)),
            (&[0, 0, 0, 0, 4, 16, 7, 8, 1], Some(1)),
            (&[0, 0, 0, 0, 9, 8, 1], None),
            (&[1, 0, 0, 0, 2, 8, 1], None),
            (&[], None),
        ];
        for (frame, status) in rows {
            assert_eq!(decode(Bytes::copy_from_slice(frame)), status, "{frame:?}");
        }
    }

    #[test]
    fn results_are_worded_as_in_the_kubelet() {
        let error = |code, message| Err(Status::new(Code::from_i32(code), message));
        let rows = [
            (Ok(1), None),
            (
                Ok(2),
                Some("service unhealthy (responded with \"NOT_SERVING\")"),
            ),
            (
                error(5, "unknown service"),
                Some(
                    "error: health rpc probe failed: rpc error: code = NotFound desc = unknown service",
                ),
            ),
            (
                error(12, "no"),
                Some(
                    "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): no",
                ),
            ),
            (
                error(4, ""),
                Some("timeout: health rpc did not complete within 3s"),
            ),
        ];
        for (response, expected) in rows {
            let error = verdict(response, 3).err().map(|error| error.to_string());
            assert_eq!(error.as_deref(), expected);
        }
    }

    /// A server that answers each call with `status`, or with an error as gRPC servers do.
    async fn serve(status: Option<u8>) -> u16 {
        use http_body_util::StreamBody;
        use hyper::body::Frame;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let answer = move |_request| async move {
            let mut response = http::Response::builder().header("content-type", "application/grpc");
            let mut frames: Vec<Result<Frame<Bytes>, std::convert::Infallible>> = Vec::new();
            match status {
                Some(status) => {
                    frames.push(Ok(Frame::data(Bytes::copy_from_slice(&[
                        0, 0, 0, 0, 2, 8, status,
                    ]))));
                    let trailers = [("grpc-status", "0")].map(|(name, value)| {
                        (
                            HeaderName::from_static(name),
                            HeaderValue::from_static(value),
                        )
                    });
                    frames.push(Ok(Frame::trailers(trailers.into_iter().collect())));
                }
                None => {
                    response = response
                        .header("grpc-status", "12")
                        .header("grpc-message", "unknown service")
                }
            }
            response.body(StreamBody::new(futures::stream::iter(frames)))
        };
        tokio::spawn(async move {
            let (socket, _) = listener.accept().await.unwrap();
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let _ = server
                .serve_connection(TokioIo::new(socket), hyper::service::service_fn(answer))
                .await;
        });
        port
    }

    use http::{HeaderName, HeaderValue};

    #[tokio::test]
    async fn servers_are_asked_over_http2() {
        for (status, expected) in [
            (Some(1), Ok(())),
            (
                Some(2),
                Err("service unhealthy (responded with \"NOT_SERVING\")"),
            ),
            (
                None,
                Err(
                    "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): unknown service",
                ),
            ),
        ] {
            let action = GRPCAction {
                port: serve(status).await.into(),
                service: Some("s".to_owned()),
                ..GRPCAction::default()
            };
            let result = check(&action, "127.0.0.1", Duration::from_secs(20)).await;
            assert_eq!(
                result.map_err(|error| error.to_string()),
                expected.map_err(str::to_owned)
            );
        }
    }
}
