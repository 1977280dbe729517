//! Compresses large responses for clients that accept gzip.

use std::io::Write as _;

use axum::body::{Body, HttpBody as _};
use flate2::Compression;
use flate2::write::GzEncoder;
use http::Response;
use http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, HeaderMap, HeaderValue, VARY,
};
use http_body_util::BodyExt as _;
use kontiki_schema::status::ApiError;

use super::{body, respond, seats};
use crate::limits;

pub(super) fn is_accepted(headers: &HeaderMap) -> bool {
    let accepted = headers
        .get(ACCEPT_ENCODING)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    accepted
        .split(',')
        .any(|encoding| encoding.trim() == "gzip")
}

/// Only compresses bodies that are already in memory. Streams have no size, and proxied responses
/// bring their own length.
pub(super) async fn compress(response: Response<Body>) -> Response<Body> {
    let is_large = response
        .body()
        .size_hint()
        .exact()
        .is_some_and(|size| size >= limits::COMPRESSED_SIZE_MIN);
    if !is_large
        || [CONTENT_ENCODING, CONTENT_LENGTH]
            .iter()
            .any(|name| response.headers().contains_key(name))
    {
        return response;
    }

    let (mut parts, mut original) = response.into_parts();
    let plain = match (&mut original).collect().await {
        Ok(collected) => collected.to_bytes(),
        Err(error) => return respond::failure(&ApiError::internal(error)),
    };

    let compressed = body::blocking(plain.len(), || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder
            .write_all(&plain)
            .and_then(|()| encoder.finish())
            .expect("writing to memory succeeds")
    });

    let headers = &mut parts.headers;
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    // The original body holds the request's seat.
    seats::holding(Response::from_parts(parts, compressed.into()), original)
}
