//! Responses in protobuf, for clients that accept nothing else, or ask only for metadata.
//!
//! Most Go clients ask for protobuf but also accept JSON, which the caches hold ready. Here, the
//! finished JSON response is converted, so that no other part of the server needs to know. Only a
//! [streamed list](super::list_body) is encoded as protobuf from the start.

use axum::body::Body;
use bytes::Bytes;
use futures::TryStreamExt as _;
use http::Response;
use http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue};
use http_body_util::BodyExt as _;
use kontiki_schema::Gvk;
use kontiki_schema::protobuf;
use kontiki_schema::status::ApiError;
use kontiki_schema::views;
use serde_json::Value;

use super::body::blocking;
use super::negotiate::{JSON, YAML, not_acceptable};
use super::{respond, seats};
use crate::object::AnyObject;

pub(super) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
pub(super) const STREAM: &str = "application/vnd.kubernetes.protobuf;stream=watch";

/// Marks the response of a watch, whose body consists of events.
#[derive(Clone, Copy, Debug)]
pub(super) struct IsWatch;

views! {
    WatchEvent {
        type_ "/type": &'a str,
        object "/object": &'a Value,
    }
}

/// Whether the client accepts protobuf, but no JSON.
pub(super) fn is_required(headers: &HeaderMap) -> bool {
    let accept = headers
        .get(ACCEPT)
        .and_then(|accept| accept.to_str().ok())
        .unwrap_or_default();
    let mut types = accept
        .split(',')
        .map(|clause| clause.split(';').next().unwrap_or_default().trim());
    accept.contains(PROTOBUF) && types.all(|media| media == PROTOBUF)
}

/// Converts a JSON response. Others, such as logs, stay as they are.
pub(super) async fn convert(response: Response<Body>) -> Response<Body> {
    if !respond::is_json(&response) {
        return response;
    }

    let (mut parts, mut body) = response.into_parts();
    parts.headers.remove(CONTENT_LENGTH);
    if parts.extensions.get::<IsWatch>().is_some() {
        parts
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static(STREAM));
        let events = body.into_data_stream().map_ok(|chunk| events(&chunk));
        return Response::from_parts(parts, Body::from_stream(events));
    }

    let Ok(collected) = (&mut body).collect().await else {
        return respond::failure(&ApiError::internal("no response"));
    };
    let json = collected.to_bytes();
    match blocking(json.len(), || encoded(&serde_json::from_slice(&json).ok()?)) {
        Some(bytes) => {
            parts
                .headers
                .insert(CONTENT_TYPE, HeaderValue::from_static(PROTOBUF));
            // The original body holds the request's seat.
            seats::holding(Response::from_parts(parts, Body::from(bytes)), body)
        }
        None => respond::failure(&not_acceptable(&[JSON, YAML])),
    }
}

fn encoded(object: &Value) -> Option<Vec<u8>> {
    let typed = AnyObject(object);
    let gvk = Gvk::from_api_version(typed.api_version()?, typed.kind()?);
    protobuf::encode(object, &gvk)
}

/// Converts a chunk, which always has whole events. Each gets its length in front.
fn events(chunk: &Bytes) -> Bytes {
    let mut out = Vec::with_capacity(chunk.len());
    for line in chunk
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty())
    {
        let event: Value = serde_json::from_slice(line).unwrap_or_default();
        let event = WatchEvent(&event);
        let Some(object) = encoded(event.object()) else {
            continue;
        };
        let event = protobuf::encode_event(event.type_(), &object);
        out.extend_from_slice(&u32::try_from(event.len()).unwrap_or(u32::MAX).to_be_bytes());
        out.extend_from_slice(&event);
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::StatusCode;

    use super::*;

    #[test]
    fn protobuf_is_only_sent_if_json_is_not_accepted() {
        for (accept, expected) in [
            ("application/vnd.kubernetes.protobuf", true),
            ("application/vnd.kubernetes.protobuf;stream=watch", true),
            (
                "application/vnd.kubernetes.protobuf,application/json",
                false,
            ),
            ("application/vnd.kubernetes.protobuf, */*", false),
            ("application/json", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(is_required(&headers), expected, "{accept}");
        }
    }

    #[tokio::test]
    async fn objects_and_events_are_converted() {
        let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}});
        let converted = convert(respond::json(StatusCode::OK, &pod)).await;
        assert_eq!(converted.headers()[CONTENT_TYPE], PROTOBUF);
        let bytes = converted.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(protobuf::decode(&bytes).unwrap().1["metadata"]["name"], "a");
        let event = format!("{{\"type\":\"ADDED\",\"object\":{pod}}}\n");
        let framed = events(&Bytes::from(event.repeat(2)));
        let length = u32::from_be_bytes(framed[..4].try_into().unwrap()) as usize;
        assert_eq!(framed.len(), 2 * (length + 4));
    }

    #[tokio::test]
    async fn a_converted_response_keeps_its_seat() {
        let seat = Arc::new(());
        let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod"});
        let response = seats::holding(respond::json(StatusCode::OK, &pod), seat.clone());

        let converted = convert(response).await;
        assert_eq!(Arc::strong_count(&seat), 2);
        drop(converted);
        assert_eq!(Arc::strong_count(&seat), 1);
    }
}
