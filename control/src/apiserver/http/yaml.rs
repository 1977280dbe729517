//! Responses in YAML. As for protobuf, the finished JSON response is converted, unless it is a
//! [streamed list](super::list_body).

use axum::body::Body;
use http::Response;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use http_body_util::BodyExt as _;
use kontiki_schema::status::ApiError;

use super::body::blocking;
use super::negotiate::YAML;
use super::{respond, seats};

/// Converts a JSON response that is no watch. Others, such as logs, stay as they are.
pub(super) async fn convert(response: Response<Body>) -> Response<Body> {
    if !respond::is_json(&response) {
        return response;
    }

    let (mut parts, mut body) = response.into_parts();
    let Ok(collected) = (&mut body).collect().await else {
        return respond::failure(&ApiError::internal("no response"));
    };
    let json = collected.to_bytes();
    let converted = blocking(json.len(), || {
        serde_json::from_slice(&json).map(|value| kontiki_schema::yaml::to_string(&value))
    });

    parts.headers.remove(CONTENT_LENGTH);
    parts
        .headers
        .insert(CONTENT_TYPE, HeaderValue::from_static(YAML));
    match converted {
        // The original body holds the request's seat.
        Ok(yaml) => seats::holding(Response::from_parts(parts, Body::from(yaml)), body),
        Err(error) => respond::failure(&ApiError::internal(error)),
    }
}
