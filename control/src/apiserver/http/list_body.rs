//! The response of a list.
//!
//! A large list is streamed in the encoding that its client has asked for, and costs a pointer per
//! object and one chunk. A small one is joined as JSON, and converted like any other response.

mod encoder;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{poll_fn, try_unfold};
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, StatusCode, Version};
use kontiki_kinds::catalog::Kind;
use kontiki_schema::status::ApiError;
use serde::Serialize;
use serde_json::json;

use self::encoder::Encoder;
use super::expiring::Expiring;
use super::negotiate::{self, Encoding, Format};
use super::{Call, HandlerResult, protobuf, respond};
use crate::apiserver::api::List;
use crate::apiserver::watch_cache::Hold;
use crate::limits;

/// Marks the response of a streamed list, which is large although it has no size.
#[derive(Clone, Copy, Debug)]
pub(super) struct IsStreamed;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListMeta<'a> {
    resource_version: String,
    #[serde(rename = "continue", skip_serializing_if = "Option::is_none")]
    continue_token: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remaining_item_count: Option<usize>,
}

/// A list in the requested format.
pub(super) async fn response(
    call: &Call,
    kind: &Arc<Kind>,
    list: List,
    format: Format,
) -> HandlerResult {
    let continue_token = list.continue_token.as_deref();
    let metadata = json!(ListMeta {
        resource_version: list.revision.to_string(),
        continue_token,
        remaining_item_count: continue_token.and(list.remaining),
    });

    if list.items.size() <= limits::JOINED_LIST_SIZE_MAX {
        let encoder = Encoder::new(kind, format, Encoding::Json, metadata, list.items).await?;
        let whole = encoder.joined().await?;
        return Ok(respond::bytes(StatusCode::OK, respond::JSON, whole));
    }

    let encoding = negotiate::response_encoding(&call.headers);
    let encoder = Encoder::new(kind, format, encoding, metadata, list.items).await?;
    let content_type = HeaderValue::from_static(match encoding {
        Encoding::Json => negotiate::JSON,
        Encoding::Yaml => negotiate::YAML,
        Encoding::Protobuf => protobuf::PROTOBUF,
    });

    let mut response = respond::bytes(StatusCode::OK, content_type, Bytes::new());

    // HTTP/1.0 ends a body by closing the connection, and a part of a list in YAML is a valid list.
    if encoding == Encoding::Yaml && call.version == Version::HTTP_10 {
        let size = encoder.measure().await?;
        response.headers_mut().insert(CONTENT_LENGTH, size.into());
    }

    *response.body_mut() = streamed(encoder, list.hold, limits::REQUEST_TIMEOUT_MAX);
    response.extensions_mut().insert(IsStreamed);
    Ok(response)
}

/// After an error, hyper resets the stream or closes the connection, so that no client takes a part
/// for the whole.
fn streamed(encoder: Encoder, hold: Option<Hold>, timeout: Duration) -> Body {
    let chunks = try_unfold(encoder, |mut encoder| async move {
        let chunk = encoder.next_chunk(limits::LIST_CHUNK_SIZE).await?;
        Ok::<_, ApiError>(chunk.map(|chunk| (chunk, encoder)))
    });
    let Some(hold) = hold else {
        return Body::from_stream(chunks);
    };

    let chunks = Expiring::new(chunks.boxed(), async move { hold.overdue(timeout).await });
    Body::from_stream(poll_fn(move |context| {
        chunks.wake_on_expiry(context);
        let polled = chunks.with(|chunks| chunks.poll_next_unpin(context));
        polled.unwrap_or_else(|| Poll::Ready(Some(Err(overdue()))))
    }))
}

fn overdue() -> ApiError {
    ApiError::expired("the list is overdue, and too many objects have changed since it began")
}
