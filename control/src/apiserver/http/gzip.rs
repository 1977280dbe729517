//! Compresses large responses for clients that accept gzip.

use std::io::Write as _;

use axum::BoxError;
use axum::body::{Body, HttpBody as _};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::TryStreamExt as _;
use futures::stream::try_unfold;
use http::Response;
use http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, HeaderMap, HeaderValue, VARY,
};
use http_body_util::BodyExt as _;
use kontiki_schema::status::ApiError;

use super::list_body::IsStreamed;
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

/// Compresses a streamed list, or a body that is already in memory. Other streams have no size, and
/// proxied responses bring their own length.
pub(super) async fn compress(mut response: Response<Body>) -> Response<Body> {
    if response.extensions().get::<IsStreamed>().is_some() {
        // The trailer of gzip shows whether the body is whole.
        response.headers_mut().remove(CONTENT_LENGTH);
        return labelled(response.map(compressed_stream));
    }

    let size = response.body().size_hint().exact();
    let is_large = size.is_some_and(|size| size >= limits::COMPRESSED_SIZE_MIN);
    if !is_large
        || [CONTENT_ENCODING, CONTENT_LENGTH]
            .iter()
            .any(|name| response.headers().contains_key(name))
    {
        return response;
    }

    let (parts, mut original) = response.into_parts();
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

    // The original body holds the request's seat.
    let response = labelled(Response::from_parts(parts, compressed.into()));
    seats::holding(response, original)
}

fn compressed_stream(plain: Body) -> Body {
    let encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let start = (plain.into_data_stream(), Some(encoder));

    // The plain body stays until the end, because it holds the request's seat.
    let chunks = try_unfold(start, |(mut plain, encoder)| async move {
        let Some(mut encoder) = encoder else {
            return Ok::<_, BoxError>(None);
        };
        while let Some(chunk) = plain.try_next().await? {
            encoder.write_all(&chunk)?;
            if !encoder.get_ref().is_empty() {
                let compressed = std::mem::take(encoder.get_mut());
                return Ok(Some((compressed, (plain, Some(encoder)))));
            }
            // A list is always ready, and megabytes of it may compress to nothing yet.
            tokio::task::yield_now().await;
        }
        Ok(Some((encoder.finish()?, (plain, None))))
    });
    Body::from_stream(chunks)
}

fn labelled(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    response
}
