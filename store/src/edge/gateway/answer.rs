//! HTTP responses with grpc-gateway's status codes and bodies.

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use prost_reflect::MessageDescriptor;
use serde::Serialize;
use tonic::{Code, Status};

use super::json;

/// `google.rpc.Status` as etcd's gateway prints it: fields in proto order, empty ones omitted
/// (`details` always is). Releases before 3.6 repeated the message as `error`.
#[derive(Serialize)]
struct Failure<'a> {
    code: i32,
    #[serde(skip_serializing_if = "str::is_empty")]
    message: &'a str,
}

impl<'a> Failure<'a> {
    fn of(status: &'a Status) -> Self {
        Self {
            code: status.code().into(),
            message: status.message(),
        }
    }
}

/// An error within a stream.
#[derive(Serialize)]
struct StreamFailure<'a> {
    error: Failure<'a>,
}

pub(super) async fn unary(
    descriptor: &MessageDescriptor,
    encoded: Bytes,
) -> Result<Response, Status> {
    Ok(response(
        StatusCode::OK,
        Body::from(json::from_protobuf(descriptor, encoded, ["", ""]).await?),
    ))
}

/// One response of a stream, as a line.
pub(super) async fn line(descriptor: &MessageDescriptor, encoded: Bytes) -> Result<Bytes, Status> {
    json::from_protobuf(descriptor, encoded, ["{\"result\":", "}\n"]).await
}

/// The last line of a failed stream.
pub(super) fn failure_line(status: &Status) -> Bytes {
    let failure = StreamFailure {
        error: Failure::of(status),
    };
    let mut text = serde_json::to_vec(&failure).expect("strings and numbers always serialize");
    text.push(b'\n');
    text.into()
}

pub(super) fn failure(status: &Status) -> Response {
    let text =
        serde_json::to_vec(&Failure::of(status)).expect("strings and numbers always serialize");
    let mut response = response(http_status(status.code()), Body::from(text));
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_str(status.message())
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

pub(super) fn response(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if status == StatusCode::OK {
        response.headers_mut().insert(
            "grpc-metadata-content-type",
            HeaderValue::from_static("application/grpc"),
        );
    }
    response
}

/// grpc-gateway's mapping.
pub(super) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("499 is a valid status code"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authentication_error_is_also_in_a_header() {
        let response = failure(&Status::unauthenticated("etcdserver: invalid auth token"));
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED);
        assert_eq!(
            response.headers()[WWW_AUTHENTICATE],
            "etcdserver: invalid auth token"
        );
        assert!(
            !failure(&Status::not_found(""))
                .headers()
                .contains_key(WWW_AUTHENTICATE)
        );
    }
}
